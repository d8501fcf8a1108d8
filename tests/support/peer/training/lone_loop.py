"""A peer's Loop without a background thread. The test plays that thread's part."""

import numpy as np
import torch

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Offer, SharedState, SyncRequest
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel


class Vector(torch.nn.Module):
    """Three weights and one averaged buffer, all zero, and a counter that is not averaged."""

    def __init__(self, dtype=torch.float32):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.zeros(3, dtype=dtype))
        self.register_buffer("mean", torch.zeros(1))
        self.register_buffer("count", torch.tensor(0))

    def values(self):
        return self.weight.tolist() + self.mean.tolist()


class LoneLoop:
    """A Loop over a Vector, to which team 1 has offered the values 10, 20, 30 and 40.

    - guard_of: makes the Guard for the BorrowedModel
    - saves, hurried_saves: how often the loop's thread has asked for each
    """

    def __init__(self, fragments=2, dtype=torch.float32, guard_of=lambda model: None, clock_ns=int):
        self.module = Vector(dtype)
        self.model = BorrowedModel(self.module)
        self.layout = Layout.of(4, 1, self.model.places, fragments)
        self.shared = SharedState()
        self.wakes = 0
        self.saves = 0
        self.hurried_saves = 0
        self.has_slow_disk = False
        self.guard = guard_of(self.model)
        self.loop = Loop(self.model, self.layout, self.shared, self.wake, self.guard, clock_ns)
        self.enter(1, [10, 20, 30, 40])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.model.close()

    def wake(self):
        self.wakes += 1
        flushed = self.shared.flushed
        if flushed is not None and not flushed.is_set() and not self.has_slow_disk:
            self.saves += 1
            flushed.set()

    def save_soon(self):
        self.hurried_saves += 1

    def enter(self, team, values):
        self.team = team
        parts = np.split(np.float32(values), len(self.layout.fragments))
        self.shared.offers = [Offer(team, 0, part) for part in parts]
        self.shared.has_joined.set()

    def offer(self, fragment, values, serial=0):
        self.shared.offers[fragment] = Offer(self.team, serial, np.float32(values))

    def request(self, *fragments, serial=0, step=0, waits=False):
        self.shared.sync_request = SyncRequest(self.team, serial, step, fragments, waits)

    def train(self, change=1.0):
        """Add to all values. A private model's buffer must stay as it is."""
        self.module.weight.data += change
        if self.guard is None:
            self.module.mean += change

    def step(self, change=1.0):
        self.train(change)
        self.loop.step(samples=8)

    def updates(self):
        """The updates since the last call."""
        return [self.shared.updates.get() for _ in range(self.shared.updates.qsize())]

    def submitted(self):
        """The values of those updates, in one list."""
        return [value for update in self.updates() for value in update.values.tolist()]
