"""Formats that no reader takes: what a file is, and how its samples get into healmpi."""
