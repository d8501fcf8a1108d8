"""What the benchmarks of real teams share: workloads, networks, runs and tables."""
