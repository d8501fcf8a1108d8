"""One node of heal-fast with a tiny model, for tests that pass it messages."""

import random

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal_fast.hub import Waits
from healmpi.algorithms.heal_fast.notes import Label, Receipt, checksum, place_of
from healmpi.algorithms.heal_fast.rule import FastSettings
from healmpi.node import Setup
from healmpi.overlay.roster.node import RosterNode
from healmpi.overlay.roster.topology import RosterSettings
from healmpi.overlay.topology import Start

WAITS = Waits(hop=10, grace=30, patience=100)
MOMENTUM = {"outer": "momentum", "outer_rate": 1.0, "outer_momentum": 0.5}


def fast_setup(node=5, model=(10, 20, 30, 40), **settings) -> Setup:
    """Return the setup of a node among ten that begin with this model. It ends with one buffer."""
    rng = random.Random(node)
    overlay = RosterNode(Start(node, [9], 1, rng), RosterSettings(view_size=1))
    setup = Setup(
        node,
        10,
        FastSettings(**{"probe_share": 1 / 64} | settings),
        overlay,
        np.float32(model),
        rng,
        Mean(),
    )
    return setup._replace(shared=True, buffers=1)


def receipt(span, version, marks=None, parts=0, clients=0) -> tuple[int, ...]:
    """Return the ids of a receipt. marks: client -> its last change in the whole span."""
    rows = [number for client, mark in (marks or {}).items() for number in (client, *span, mark)]
    return Receipt(*span, version, parts, clients, tuple(rows)).as_ids()


def label(span, change, follows=0, is_whole=False) -> int:
    """Return the number of a slice with the changes after `follows` and up to `change`."""
    return Label(change, is_whole, place_of(span), checksum(((*span, follows),))).as_number()
