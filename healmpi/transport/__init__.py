"""Carries messages between nodes, in one process (local.py) or over MPI (mpi.py).

Both implement `interface.Transport`, for lockstep and simulated time.
"""
