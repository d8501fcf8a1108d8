"""Member 1 as a client of hub 0."""

import pytest
from support.peer.round.round_parts import Sent, floats, fragment_of, trainer, view_of

from healmpi.peer.round.client import Client
from healmpi.peer.round.messages import Change, Fetch, Poll, PollReply, Pull, Receipt, State
from healmpi.peer.round.outbox import Outbox, Steps


class Driven:
    """It has sent poll 1, and then its first change."""

    def __init__(self):
        fragment = fragment_of(0)
        self.box = Outbox(fragment, 1)
        self.sent = Sent()
        self.client = Client(trainer(1), [fragment], [self.box], self.sent)
        self.client.take_view(view_of(0, 1, 2), set(), 0)
        self.poll()
        self.box.add(Steps(floats(1), floats(0), 10))
        self.box.seal("none", 0.5, 1, 1)
        self.client.send_changes([0], 0)
        self.sent.clear()

    def poll(self):
        self.client.review(self.client.wake)

    def reply(self, poll, serial=1):
        """The hub has another head."""
        self.client.on_reply(0, PollReply(poll, 0, (Receipt(0, 77, serial),)), 0)
        self.client.review(0)
        return self.sent


@pytest.mark.parametrize(
    ("poll", "serial", "copies"),
    [(1, 0, 0), (2, 1, 0), (2, 0, 1), (2, 50, 1)],
    ids=["under way", "arrived", "lost", "held under a forgotten serial"],
)
def test_the_same_change_is_sent_again_if_a_later_poll_misses_it(poll, serial, copies):
    driven = Driven()
    driven.poll()
    changes = driven.reply(poll, serial).take(Change)
    assert [change.payload is driven.box.sealed.payload for _, change in changes] == [True] * copies


def test_a_pull_is_repeated_only_after_a_later_poll():
    driven = Driven()
    driven.poll()
    assert driven.reply(1).receivers(Pull) == [0]
    assert driven.reply(2).receivers(Pull) == []
    driven.poll()
    assert driven.reply(3).receivers(Pull) == [0]


def test_nothing_is_pulled_while_heads_arrive():
    driven = Driven()
    driven.client.note_head(0, fragment_of(0).state, 0)
    assert driven.reply(1).receivers(Pull) == []
    assert not driven.client.is_up_to_date(0)


def test_a_new_hub_is_polled_at_once():
    driven = Driven()
    driven.client.take_view(view_of(1, 2, number=2, hubs=(2,)), {0}, 5)
    driven.client.review(5)
    assert driven.sent.receivers(Poll) == [2]


def test_only_the_hub_can_fetch_the_state():
    driven = Driven()
    for sender in 0, 2:
        driven.client.on_fetch(sender, Fetch(0, 77), 0)
    assert driven.sent.receivers(State) == [0]
