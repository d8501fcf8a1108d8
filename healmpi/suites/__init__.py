"""Suites, which are sets of runs: how they are read, tuned and run. The TOML files are the shipped ones."""
