"""The parts of rivals.py: the workloads, and a file for each program, whose `train` runs one."""
