"""Runs the nodes of one rank: cycles, faults, evaluation, checkpoints and the record of the run."""
