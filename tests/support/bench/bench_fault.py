"""Runs `healmpi bench` over an MPI that corrupts, replaces or loses messages.

    mpirun ... python -m mpi4py tests/support/bench/bench_fault.py FAULT bench ...

FAULT is one of:

- flip: one byte of every tenth large message is changed;
- order: every tenth large message is replaced by the previous one of the same size;
- lose: one message, or one rank's part of a collective operation, never arrives.

With `flip` and `order` some communicators also have their members in reverse order. With `lose` one
is never created.
"""

import sys
import threading

import numpy as np
from mpi4py import MPI

from healmpi.cli import dispatch

fault, sys.argv[1:] = sys.argv[1], sys.argv[2:]

LARGE, EVERY = 1024, 10

sent = made = 0
before = {}  # size in bytes -> last message of this size
kept = []  # buffers that MPI may still be sending


def is_hit() -> bool:
    global sent
    sent += 1
    return sent % EVERY == 0 if fault != "lose" else sent == EVERY


def instead(buffer):
    """Return the buffer to send instead of this one, or None to send nothing."""
    if buffer is MPI.IN_PLACE:
        return buffer
    values = np.asarray(buffer[0])
    if values.nbytes < LARGE:
        return buffer
    copy = values.copy()
    last, before[copy.nbytes] = before.get(copy.nbytes), copy
    if not is_hit():
        return buffer
    if fault == "lose":
        return None
    if fault == "flip":
        copy = copy.copy()
        copy.reshape(-1).view(np.uint8)[2] ^= 0x7F
    elif last is not None:
        copy = last
    kept.append(copy)
    return [copy, *buffer[1:]]


def sent_at_all(buffer):
    """Return the buffer for a collective operation. If it is to be lost, block for ever, as its
    other participants do.
    """
    found = instead(buffer)
    if found is None:
        threading.Event().wait()
    return found


class Bad(MPI.Intracomm):
    """An intracommunicator that injects the fault into everything that it sends."""

    def Create_group(self, group, tag=0):
        global made
        made += tag > 0
        if made and made % 3 == 0 and group.Get_size() > 1:
            if fault == "lose" and self.Get_rank():
                threading.Event().wait()
            if fault != "lose":
                group = group.Incl(range(group.Get_size())[::-1])
        return Bad(super().Create_group(group, tag))

    def Send(self, buffer, *more):
        found = instead(buffer)
        if found is not None:
            super().Send(found, *more)

    def Isend(self, buffer, *more):
        found = instead(buffer)
        return MPI.REQUEST_NULL if found is None else super().Isend(found, *more)

    def Issend(self, buffer, *more):
        found = instead(buffer)
        return MPI.REQUEST_NULL if found is None else super().Issend(found, *more)

    def Sendrecv(self, buffer, *more):
        super().Sendrecv(sent_at_all(buffer), *more)


def broken(name):
    plain = getattr(MPI.Intracomm, name)
    return lambda self, buffer, *more, **named: plain(self, sent_at_all(buffer), *more, **named)


for name in ("Allreduce", "Alltoallv", "Ialltoallv", "Iallgatherv"):
    setattr(Bad, name, broken(name))

MPI.COMM_WORLD = Bad(MPI.COMM_WORLD)
sys.exit(dispatch.main())
