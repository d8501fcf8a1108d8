"""The released path of jobs/benchmarks/divergence.py."""

import checkout  # noqa: F401
from divergence import main

if __name__ == "__main__":
    main()
