"""Converts checkpoints of earlier formats. No other code knows what these held.

    3 -> 4      classes, attributes and parts of the state got other names
    4 -> 5      the index changed (index.py), and FedBuff sends the values of buffers
    5 -> 6      HEAL's rule keeps the states of its client, its hub and its variant apart
    6 -> 7      heal-fast sends numbered changes instead of models (heal_fast_format_6.py)
    7 -> 8      heal-fast's receipts travel with their slices (heal_fast_format_7.py)
    within 8    what states have gained without a new format is filled in

A change of what a shipped class stores needs a step in hosts.py. The stored checkpoints of
tests/engine/checkpoints/test_stored_checkpoints.py notice such a change.
"""
