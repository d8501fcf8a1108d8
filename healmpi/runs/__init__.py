"""The life of a run: prepare, execute, resume. Suites are sets of runs.

What the other commands do with a finished run is here, too: export, replay, patterns, references.
"""
