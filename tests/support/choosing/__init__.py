"""Chooses tests by their measured cost. CONTRIBUTING.md says how to use it.

durations.py   reads and writes tests/durations.txt
measuring.py   the plugin behind `--store-durations`
tiers.py       which cases are short, and which a commit's gate runs
plugin.py      the plugin behind `--tier`; it also starts long files first
promises.py    reads tests/promises.md, whose tests are always short
"""
