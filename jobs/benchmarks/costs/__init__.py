"""The groups of measurements of jobs/benchmarks/run.py, one in each file.

A group has `measure`, which returns numbers that fit JSON, and `table`, which turns them into
Markdown. common.py and in_process.py have what the groups share.
"""
