"""Running texts for language models: plain texts, and files of tokens."""
