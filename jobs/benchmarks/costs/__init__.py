"""The groups of measurements of jobs/benchmarks/run.py, one in each file.

A group has `measure`, which returns numbers, and `table`, which turns them into Markdown.
in_process.py has what the groups share; common.py and command_line.py serve all scripts.
"""
