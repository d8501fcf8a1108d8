"""Runs `healmpi bench --memory cuda` with tensors in host memory as a stand-in for a GPU.

    mpirun ... python -m mpi4py tests/support/bench/bench_without_gpu.py SUPPORT bench --memory cuda ...

SUPPORT, 0 or 1, is what the MPI library reports about its access to GPU memory. At the end each rank
prints the types of the large buffers that it has sent or received.
"""

import ctypes
import sys
from types import SimpleNamespace

import torch
from mpi4py import MPI

from healmpi.cli import dispatch

support, sys.argv[1:] = int(sys.argv[1]), sys.argv[2:]

LARGE = 4096
seen = set()


def on_the_host(create):
    return lambda *shape, device=None, pin_memory=False, **more: create(*shape, **more)


def library(path, *more, load=ctypes.CDLL, **named):
    if path == MPI.__file__:
        return SimpleNamespace(MPIX_Query_cuda_support=lambda: support)
    return load(path, *more, **named)


class Watched(MPI.Intracomm):
    """An intracommunicator that records the types of its buffers."""

    def Create_group(self, group, tag=0):
        return Watched(super().Create_group(group, tag))


def watched(name):
    def call(self, buffer, *more):
        if isinstance(buffer, list) and buffer[0].nbytes == LARGE:
            seen.add(type(buffer[0]).__name__)
        return getattr(MPI.Intracomm, name)(self, buffer, *more)

    return call


for name in ("Send", "Isend", "Recv", "Irecv"):
    setattr(Watched, name, watched(name))

torch.zeros, torch.empty = on_the_host(torch.zeros), on_the_host(torch.empty)
torch.cuda.is_available, torch.cuda.device_count = lambda: True, lambda: 1
torch.cuda.set_device = torch.cuda.synchronize = lambda *device: None
ctypes.CDLL, MPI.COMM_WORLD = library, Watched(MPI.COMM_WORLD)
code = dispatch.main()
print(f"MPI got {sorted(seen)}\n", end="", flush=True)
sys.exit(code)
