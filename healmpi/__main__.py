"""`python -m healmpi`: the command line."""

import contextlib
import os
import sys

# `python -m` puts the current folder first in the path. A file random.py there would then replace
# Python's own module, for all libraries. `main` appends the folder to the path instead.
with contextlib.suppress(OSError):  # the folder no longer exists
    if sys.path and not sys.flags.safe_path and sys.path[0] in ("", os.getcwd()):
        del sys.path[0]

from healmpi.cli.dispatch import main

if __name__ == "__main__":
    sys.exit(main())
