"""Loops that step in turn in one thread. This plays their background threads and their hub."""

import copy

import numpy as np

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Offer, OtherSteps, SharedState, SyncRequest
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel

GOSSIP_STEPS = 10


class SteppedTeam:
    """Copies of a network that are averaged after every `period` steps."""

    def __init__(self, net, count=2, fragments=3, period=1):
        self.nets = [copy.deepcopy(net) for _ in range(count)]
        self._models = [BorrowedModel(net) for net in self.nets]
        first = self._models[0]
        self._layout = Layout.of(first.size, first.buffers, first.places, fragments)
        self._values = [first.read(span) for span in self._layout.fragments]
        self._states = [SharedState() for _ in self.nets]
        self._period = period
        self._steps = 0
        self._loops = []
        for model, shared in zip(self._models, self._states, strict=True):
            self._offer(shared, [0] * fragments)
            shared.portion = fragments
            shared.has_joined.set()
            self._loops.append(Loop(model, self._layout, shared, lambda: None, None))
            self._loops[-1].join(timeout_s=0)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for model in self._models:
            model.close()

    def run(self, steps, members, train, share=None):
        """Call `train(member, net)` for these members in each step. By default shares are equal."""
        for _ in range(steps):
            for member in members:
                self._states[member].share = share or 1 / len(members)
                train(member, self.nets[member])
                self._loops[member].step(samples=1)
            self._average()
            self._steps += 1
            if self._steps % GOSSIP_STEPS == 0:
                total = sum(shared.steps for shared in self._states)
                for shared in self._states:
                    shared.progress = OtherSteps(1, total - shared.steps)

    def result(self):
        """A network with the hub's values, in evaluation mode."""
        return self._models[0].copy_with(np.concatenate(self._values)).eval()

    def _average(self):
        earlier = self._values
        self._values = [values.copy() for values in earlier]
        senders = {shared: [] for shared in self._states if shared.updates.qsize()}
        for shared, serials in senders.items():
            for index, old in enumerate(earlier):
                update = shared.updates.get_nowait()
                trained = self._layout.trained_in(index)
                base = np.concatenate([update.base[:trained], old[trained:]])
                self._values[index] += shared.share * (update.values - base)
                serials.append(update.serial)
        for shared, serials in senders.items():
            self._offer(shared, serials)

    def _offer(self, shared, serials):
        pairs = zip(serials, self._values, strict=True)
        shared.offers = [Offer(1, serial, values) for serial, values in pairs]
        fragments = tuple(range(len(serials)))
        step = shared.steps + self._period
        shared.sync_request = SyncRequest(1, serials[-1], step, fragments=fragments)
