"""The command line: one file for each command, and one line in COMMANDS of dispatch.py.

The file has two functions. `add_parser(commands)` adds the command and its arguments.
`execute(options)` returns the exit code, or raises UsageError. It imports what is slow to load
only when it runs, so that `--help` needs neither torch, MPI nor h5py.
"""

import os

# When it is loaded, numpy's BLAS starts a thread for each core. With a rank on each core, these
# would add up to thousands on a large machine.
if "OPENBLAS_NUM_THREADS" not in os.environ:
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    import numpy  # noqa: F401

    del os.environ["OPENBLAS_NUM_THREADS"]
