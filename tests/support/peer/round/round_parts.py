"""Small parts of the streamed round, for tests that drive them by hand. Authors equal ids."""

from __future__ import annotations

import random

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.peer.round.fragment import NO_MOMENTUM, Fragment, Rules
from healmpi.peer.round.heads import Entry
from healmpi.peer.round.messages import Change
from healmpi.peer.round.planning import Planner
from healmpi.peer.round.views import Profile, TeamPace, View

PLANNER = Planner(fragments=2, fragment_values=2, most_bytes=1000, codec="none")
GATHERING = 100


class Sent(list):
    """Collects pairs of a receiver and a message."""

    def __call__(self, receiver, message):
        self.append((receiver, message))

    def take(self, kind):
        """Return those of a class, and forget all."""
        taken = [(receiver, message) for receiver, message in self if isinstance(message, kind)]
        self.clear()
        return taken

    def receivers(self, kind):
        return [receiver for receiver, _ in self.take(kind)]


def floats(*values):
    return np.array(values, np.float32)


def fragment_of(*values, index=0, buffers=0, average=None, seed=0, spare_bytes=1000):
    rules = Rules(average or Mean(), None, random.Random(seed).getrandbits, spare_bytes)
    return Fragment(index, floats(*values), NO_MOMENTUM, len(values) - buffers, rules)


def change_of(fragment, author, *values, weight=1):
    """The author's next change, in float32."""
    serial = fragment.head.serial_of(author) + 1
    payload = floats(*values).view(np.uint8)
    return Change(fragment.position, Entry(author, weight, 10), serial, 0, False, "none", payload)


def advance(fragment, *changes, total_weight=0):
    move = fragment.move_for(changes, total_weight)
    fragment.apply(move)
    return move


def trainer(id, **fields):
    return Profile(id, id, is_current=True, weight=1, is_stepping=True)._replace(**fields)


def view_of(*ids, number=1, hubs=(0,)):
    return View(number, tuple(map(trainer, ids)), hubs, ids, TeamPace(gathering=GATHERING))
