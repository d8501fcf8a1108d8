"""The released path of jobs/benchmarks/firewalls.py."""

import checkout  # noqa: F401
from firewalls import main

if __name__ == "__main__":
    main()
