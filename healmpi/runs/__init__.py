"""The life of one run: prepare, execute, save and resume."""
