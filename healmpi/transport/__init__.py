"""Carries messages between nodes, in one process (local.py) or over MPI (mpi.py).

Both implement `interface.Transport` for lockstep. The transports in clocks/simulated/ and clocks/realtime/ build
on the modules of this package.
"""
