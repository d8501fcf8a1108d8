"""Checkpoints: their files, earlier formats, and other numbers of ranks."""
