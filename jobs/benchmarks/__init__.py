"""The measurements behind the manual's pages of results. Each file is a script.

NAME_parts/  the parts of NAME.py
racing/      the parts of peer_contest.py

These serve several scripts:

costs/       the groups of run.py, and how a cost is measured and printed
learners/    real teams that learn: their workloads, networks, runs and tables
testbed/     processes, hosts and teams on this machine
"""
