"""Messages are delivered in the next tick, once, and in an order that their arrival does not change."""

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.messages import MODEL, Message
from healmpi.node import NEVER, Train


def message(source: int, target: int, number: int = 0) -> Message:
    return Message(MODEL, source, target, 1, 0, None, number)


def test_messages_arrive_once_and_in_the_next_tick():
    transport = LocalTransport(0, Mean())
    rest = Train(np.zeros(0, np.float32))
    assert transport.act(0, 4, [message(0, 2), rest, message(0, 1)]) == [rest], (
        "actions for the host are returned"
    )
    assert transport.advance(4, 30) == (5, [], {1: [message(0, 1)], 2: [message(0, 2)]})
    assert transport.advance(5, 30) == (30, [], {})


def test_a_tick_in_which_nothing_is_due_is_skipped():
    transport = LocalTransport(0, Mean())
    assert transport.advance(4, 9).tick == 9
    transport.act(0, 9, [message(0, 2)])
    assert transport.advance(9, 30).tick == 10, "the message is due before the next deadline"


ids = st.integers(0, 5)


@given(st.lists(st.tuples(ids, ids), max_size=60))
def test_each_node_gets_its_messages_by_source_and_those_of_a_source_in_order(sent):
    transport = LocalTransport(0, Mean())
    for number, (source, target) in enumerate(sent):
        transport.act(source, 1, [message(source, target, number)])
    inbox = transport.advance(1, NEVER).inbox
    assert inbox.keys() == {target for _, target in sent}
    for target, messages in inbox.items():
        found = [(one.source, one.number) for one in messages]
        assert found == sorted((s, n) for n, (s, t) in enumerate(sent) if t == target)
