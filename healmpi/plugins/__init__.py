"""Finds the classes that options name, and runs users' code without side effects."""
