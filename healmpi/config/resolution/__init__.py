"""Turns options into the objects that they name, without loading data. steps.py has the order."""
