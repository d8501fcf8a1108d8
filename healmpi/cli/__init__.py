"""The command line: one file for each command, and one line in COMMANDS of dispatch.py.

The file has two functions. `add_parser(commands)` adds the command and its arguments.
`execute(options)` returns the exit code, or raises UsageError. It imports what is slow to load
only when it runs, so that `--help` needs neither torch, MPI nor h5py.
"""

from healmpi.machine import blas

with blas.one_thread():
    import numpy  # noqa: F401
