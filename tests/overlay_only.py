"""Runs healmpi, with the array implementation of Elevator for any number of nodes.

mpirun ... python -m mpi4py tests/overlay_only.py COMMAND...
"""

import sys

from healmpi.hosting import overlay_only
from healmpi.launch import cli

overlay_only.MANY = 0
sys.exit(cli.main())
