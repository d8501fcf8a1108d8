"""Runs healmpi and flips one bit of a message or of a slice that hubs exchange.

    mpirun ... python -m mpi4py tests/support/transport/wire_fault.py WHICH COMMAND...

WHICH is `message` or `group`.
"""

import sys

import numpy as np

from healmpi.cli import dispatch
from healmpi.transport import wire_checks
from healmpi.transport.mpi import hub_groups

which, arguments = sys.argv[1], sys.argv[2:]
NUMBER = 20
"""Number of the message from rank 0 to rank 1, or of the slice, that arrives with a flipped bit."""

sealed, with_sum, slices = wire_checks.WireChecks.sealed, wire_checks.with_sum, 0


def bad_message(self, pieces, target):
    found = sealed(self, pieces, target)
    wrong = self._rank == 0 and target == 1 and self._sent[target] == NUMBER + 1
    return found[:-9] + bytes([found[-9] ^ 1]) + found[-8:] if wrong else found


def bad_slice(values):
    global slices
    slices += 1
    found = with_sum(values)
    if slices == NUMBER:
        found[:1].view(np.uint32)[0] ^= 1
    return found


if which == "message":
    wire_checks.WireChecks.sealed = bad_message
else:
    hub_groups.with_sum = bad_slice
sys.argv[1:] = arguments
sys.exit(dispatch.main())
