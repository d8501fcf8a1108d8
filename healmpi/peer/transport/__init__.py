"""Carries the bytes of members. interface.py says what a transport does.

tcp.py              over ZeroMQ, for members with `listen` or `join`
authentication.py   the key that they share, or that of each
names.py            looks up the names of hosts in the background
mpi.py              over MPI, for the ranks of mpirun or srun; mailbox.py makes its calls
"""

import sys

if sys.platform != "linux":
    raise ImportError(
        f"healmpi.Peer needs Linux, and this system is {sys.platform}; "
        "run it in a container, a virtual machine or WSL 2"
    )
