"""Notes on a custom rule whose messages are not what the run took them for."""

import json

import h5py
import numpy as np

from healmpi.messages import HEADER_BYTES
from healmpi.results.upgrade import Upgraded
from healmpi.results.writer import row_ranges

RULE_MESSAGES = "rule_messages"
"""Attribute of `provenance` in a run with a custom rule, a JSON object.

- kinds: names of the rule's kinds of messages
- model_floats: number of floats in a model
- most_floats: deadlines allow for payloads up to this length; 0: for any
- fewest_floats: if all payloads are shorter, nodes wait needlessly
"""

DECLARE = (
    "return the number of floats that a neighbour gets in a round from the rule's `vector_size`"
)


def notes(file: Upgraded) -> list[str]:
    """The notes for a merged file; none if its rule is a shipped one."""
    if RULE_MESSAGES not in file["provenance"].attrs:
        return []
    expected = json.loads(file["provenance"].attrs[RULE_MESSAGES])
    cycles = file["cycles"]
    names = [name.decode() for name in cycles["kind"][:]]
    lengths = dict(zip(names, _longest_payloads(cycles), strict=True))
    is_marked = dict(zip(names, cycles["carries_model"][:], strict=True))
    remarks = [
        f"messages of kind {name} are as large as a model, but rule.codec and attacks leave them "
        "alone, and they are not among the models sent; if they hold one, declare the kind with "
        "carries_model=True"
        for name in expected["kinds"]
        if lengths[name] >= expected["model_floats"] and not is_marked[name]
    ]
    longest = max((lengths[name] for name in expected["kinds"]), default=0)
    most = expected["most_floats"]
    sizes = f"the rule has sent up to {longest} floats in a message, and deadlines allow for {most}"
    if 0 < most < longest:
        remarks.append(f"{sizes}, so such messages can come too late; {DECLARE}")
    elif 0 < longest < expected["fewest_floats"]:
        remarks.append(f"{sizes}, so nodes may wait longer than they need to; {DECLARE}")
    return remarks


def _longest_payloads(cycles: h5py.Group) -> list[int]:
    """For each kind, the largest mean length of the payloads that a node has sent in a cycle."""
    longest = np.zeros(len(cycles["kind"]), np.int64)
    for start, stop in row_ranges([cycles["messages_out"], cycles["bytes_out"]]):
        messages = np.maximum(cycles["messages_out"][start:stop], 1)
        lengths = (cycles["bytes_out"][start:stop] // messages - HEADER_BYTES) // 4
        longest = np.maximum(longest, lengths.max(axis=(0, 1), initial=0))
    return list(map(int, longest))
