"""The life of a run: prepare, execute, resume. Suites are sets of runs."""
