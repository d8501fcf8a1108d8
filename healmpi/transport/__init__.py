"""Carries messages between nodes, in one process (local.py) or over MPI (mpi.py).

Both implement `interface.Transport` for lockstep. The transports in simulated/ and realtime/ build
on the modules of this package.
"""
