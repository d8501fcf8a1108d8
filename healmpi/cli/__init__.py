"""The command line: one file for each command. dispatch.py chooses among them."""
