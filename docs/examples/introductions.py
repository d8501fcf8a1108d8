"""In each cycle a node sends its id, and a few that it knows, to a random peer."""

from dataclasses import dataclass

from healmpi.messages import Message, kind
from healmpi.node import Overlay
from healmpi.overlay.topology import Topology, first_view
from healmpi.settings import Section, option

MEET = kind("meet")  # payload: ids that the receiver adds to its view


class View(Overlay):
    """The part of one node. It sends in tick 0 of a cycle and receives in tick 1."""

    offsets, ticks, kinds = (0,), 1, frozenset((MEET,))

    def __init__(self, start, settings):
        self.node, self.rng, self.settings = start.node, start.rng, settings
        self.view = tuple(first_view(start, settings.view_size))

    def advance(self, offset, tick, cycle):
        if not self.view:
            return []
        count = min(1 + self.settings.passed_on, len(self.view))
        target, *others = self.rng.sample(self.view, count)
        return [Message(MEET, self.node, target, cycle, tick, (self.node, *others))]

    def receive(self, tick, messages):
        ids = dict.fromkeys((*self.view, *(one for message in messages for one in message.payload)))
        ids.pop(self.node, None)
        self.view = tuple(ids)[-self.settings.view_size :]
        return []


class Introductions(Topology):
    """Makes the overlay of each node."""

    ticks, kinds = View.ticks, (MEET,)

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """The size of views, and of messages."""

        view_size: int = option(8, "Ids in a view.", low=1, high=1000)
        passed_on: int = option(2, "Ids that a node sends in a cycle, besides its own.", low=0)

    @property
    def view_size(self):
        return self.settings.view_size

    def overlay(self, start):
        return View(start, self.settings)
