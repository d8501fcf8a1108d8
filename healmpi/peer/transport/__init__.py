"""Carries the bytes of members. interface.py says what a transport does.

tcp.py              over ZeroMQ, for members with `listen` or `join`
authentication.py   the key that they share, or that of each
mpi.py              over MPI, for the ranks of mpirun or srun
"""
