"""The simulated team of jobs/benchmarks/testbed, for tests and for the scripts in this folder."""

import checkout  # noqa: F401
from testbed.simulated import SIZE as SIZE
from testbed.simulated import Network as Network
from testbed.simulated import ticks as ticks
