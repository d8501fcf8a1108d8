"""When options have an effect. Notes, refusals and docs/reference.md are derived from it.

conditions.py   the kinds of conditions
run.py          what they are tested on
table.py        a table of conditions by option, and which of them a run does not meet
needs.py        the conditions of each option; it adds to those of protocol/needs.py
idle_faults.py  entries of the fault plan that change nothing
refusals.py     a single run without its fault or skew
notes.py        what the user is told otherwise
"""
