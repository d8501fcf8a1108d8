"""The released path of jobs/benchmarks/divergence.py."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "jobs" / "benchmarks"))

from divergence import main

if __name__ == "__main__":
    main()
