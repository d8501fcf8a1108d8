"""When options have an effect. Notes, refusals and docs/reference.md are derived from it.

conditions.py   the kinds of conditions
needs.py        the conditions of each option
idle_faults.py  entries of the fault plan that change nothing
notes.py        what the user is told
"""
