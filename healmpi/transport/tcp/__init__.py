"""Ranks that are connected by plain TCP instead of MPI: `--hosts`."""
