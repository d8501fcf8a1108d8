"""Arrays are freed without the garbage collector, which may not run for minutes."""

import random
import weakref

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.peer.round.encoding import encode
from healmpi.peer.round.fragment import NO_MOMENTUM, Fragment, Rules
from healmpi.peer.round.node import RoundNode
from healmpi.peer.round.planning import Planner
from healmpi.peer.round.views import Profile


def test_neither_a_dropped_node_nor_an_encoded_message_keeps_the_values():
    rules = Rules(Mean(), None, random.Random(0).getrandbits, spare_bytes=0)
    fragment = Fragment(0, np.ones(4, np.float32), NO_MOMENTUM, 4, rules)
    values = weakref.ref(fragment.values)
    RoundNode(Profile(0, 0, is_current=True), [fragment], Planner(1, 4, 16), now=0).run(0)
    encode([fragment.state])
    del fragment
    assert values() is None
