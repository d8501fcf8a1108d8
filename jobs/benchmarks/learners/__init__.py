"""What learning.py and the other benchmarks of real teams share: workloads, networks, runs and tables."""
