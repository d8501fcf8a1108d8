"""Runs a whole team in one thread, with a simulated clock and network. Minutes pass in seconds.

The members and loops are the real ones. The same seed gives the same events and the same bits.

network.py      the clock, the links and their faults
team.py         peers and hubs on that network
machines.py     such a team on equal machines, with the layout of a real peer
miniature.py    a small case that stands for a large one
prediction.py   how often a team would average: `healmpi predict`
round_costs.py  what this processor allows, for the same command
"""
