"""Runs healmpi, with the array implementation of Elevator for any number of nodes.

mpirun ... python -m mpi4py tests/support/overlay/elevator_with_arrays.py COMMAND...
"""

import sys

from healmpi.cli import dispatch
from healmpi.engine import overlay_only

overlay_only.MANY = 0
sys.exit(dispatch.main())
