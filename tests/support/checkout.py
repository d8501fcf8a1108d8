"""The folders of this checkout. Importing it lets a script of tests/support import the benchmarks."""

import sys
from pathlib import Path

SUPPORT = Path(__file__).resolve().parent
ROOT = SUPPORT.parents[1]
BENCHMARKS = ROOT / "jobs" / "benchmarks"

sys.path.append(str(BENCHMARKS))
