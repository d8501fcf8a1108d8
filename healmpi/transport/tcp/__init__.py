"""Plain TCP instead of MPI, for `--hosts`: how ranks connect, and how they exchange messages."""
