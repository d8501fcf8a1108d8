"""The real machine of a process: its cores and its memory."""
