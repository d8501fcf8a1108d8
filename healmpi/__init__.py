"""healmpi: decentralized learning over MPI under node failures."""

import os

from healmpi import aliases as aliases
from healmpi.version import __version__ as __version__

# By default, numpy's BLAS starts one thread per core when it is loaded. With one rank per core
# these threads add up to thousands on a large machine and compete with training. healmpi hardly
# uses BLAS through numpy, so one thread is enough. A value set by the user is kept.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
