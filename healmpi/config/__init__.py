"""The configuration of a run: its sections, how it is resolved, and when two are the same.

It builds on protocol/, the part that a Peer has too.
"""
