"""Runs a program whose steps are closed by consensus, however few the ranks are.

mpirun ... python -m mpi4py tests/support/transport/by_consensus.py PROGRAM.py ARGUMENT...
"""

import runpy
import sys

import healmpi.transport.mpi.transport  # noqa: F401 - it starts MPI with the settings of a run
from healmpi.transport.mpi import steps

steps.MOST_COUNTING = 0
del steps.StepCounts  # the other way fails
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
