"""Checks and mends how data are split into a training part and a test part."""
