"""The real machine of a process: its cores, its memory, and their limits."""
