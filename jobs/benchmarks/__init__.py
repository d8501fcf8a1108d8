"""The measurements behind the manual's pages of results. Each file is a script.

docs/costs.md     rivals.py, run.py, beside_release.py, opacus_rate.py
docs/library.md   recipes.py, drawn_teams.py, gain.py, spot.py, bad_links.py, sizes.py
docs/contest.md   peer_contest.py
docs/findings.md  differences.py, periods.py, round_times.py, on_hosts.py, decentralizepy_check.py
docs/claim.md     healing.py
docs/scale.md     simgrid_cycles.py
docs/results.md   merge_of_many_parts.py

NAME_parts/  the parts of NAME.py
racing/      the parts of peer_contest.py

These serve several scripts:

costs/       the groups of run.py, and how a cost is measured and printed
learners/    real teams that learn: their workloads, networks, runs and tables
testbed/     processes, hosts and teams on this machine
"""
