"""The real machine of a process: its cores, its memory, their limits, and its signals."""
