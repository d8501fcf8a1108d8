"""Stochastic gradient push: push-sum, which finds the exact mean on directed graphs, too.

Source: Assran et al. 2019. A node has a weight w, at first 1, and the sum x = w z, where z is its
model. It trains z and adds the change to x. Then it splits x and w equally among itself and its
peers. A *parcel* is one such share; it travels as z and its weight. Ticks of a round:

    0  train, then MODEL to all peers
    1  average the parcels and the local model by their weights; answer with RECEIPT
    2  take back parcels that were not taken

As published, a lost parcel is gone, and the mean is wrong. Here its sender keeps it until a receipt
comes, and meanwhile sends that peer only an INQUIRY in each round. Running sums (Hadjicostis et al.)
need no receipts, but in float32 they lose digits as they grow, they cannot be packed like a model,
and weight drains into dead nodes for ever.

A sender that gives up takes its parcel back. If the peer returns and had taken it after all, the
parcel exists twice, so the sender subtracts it again.

A node that restarts without its state begins with the weight 1, so the mean is no longer exact.

Robust averages ignore the weights.
"""

from collections.abc import Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite, with_buffers
from healmpi.messages import MODEL, Kind, Message, kind, to_each
from healmpi.node import Action, Rule, Setup, Train, Trained
from healmpi.node.pace import Pace

INQUIRY = kind("parcel_inquiry")
"""Asks for a receipt. A parcel that arrives after it is not taken. number: the parcel's cycle."""

RECEIPT = kind("parcel_receipt")
"""What became of a parcel. number: its cycle. payload: (TAKEN,), (NOT_TAKEN,) or (LATE,)."""

TAKEN, NOT_TAKEN, LATE = 0, 1, 2

ONE = 2**20
"""The weight 1. Weights are integers, so their sum is exact."""

LONGEST_STEP = 4.0
"""Limit of 1 / w in a step, since a node that hears from nobody loses nearly all its weight."""

INQUIRIES = 8
"""After this many inquiries without an answer, a node takes its parcel back."""


class PushSum(Rule):
    """Train, then push equal shares of the model and its weight to all neighbours."""

    name: ClassVar[str] = "push-sum"
    peak_models: ClassVar[float] = 2
    kinds: ClassVar[tuple[Kind, ...]] = (MODEL, INQUIRY, RECEIPT)
    ticks: ClassVar[int] = 2
    asynchronous: ClassVar[bool] = True
    centres: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False

    _given_up: tuple[Message, ...] = ()
    """Parcels that were taken back without a receipt."""

    _debts: tuple[Message, ...] = ()
    """Those that the peer has taken too. number: the weight that is still to be subtracted."""

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {"average": senders + 1}

    @classmethod
    def round_time(cls, settings: Any, pace: Pace, peers: int) -> int:
        """Nodes never wait, but as published most parcels arrive before the next training."""
        return pace.exchange(peers)

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.weight, self._buffers, self._training = ONE, setup.buffers, False
        self._parcels: list[Message] = []  # to be averaged when no training is under way
        # By peer: the parcel without a receipt, and the number of inquiries about it.
        self._open: dict[int, tuple[Message, int]] = {}
        # By sender: the cycle of the last parcel that was taken, and of the last that is settled.
        self._taken: dict[int, int] = {}
        self._settled: dict[int, int] = {}
        self._patience = 1  # doubles whenever an inquiry has overtaken its parcel

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle, self._training = cycle, True
        return [Train(self.model)]

    def trained(self, event: Trained) -> list[Action]:
        self.model, self._training = self._stepped(event.model), False
        if self._debts:
            self._pay_debt()
        actions = self._inquire(event.tick)
        peers = [peer for peer in self.overlay.peers() if peer not in self._open]
        share = self.weight // (len(peers) + 1)
        if share:
            self.weight -= share * len(peers)
            sent = to_each(peers, MODEL, self.node, self._cycle, event.tick, self.model, share)
            self._open |= {one.target: (one, 0) for one in sent}
            actions += sent
        self._merge(event.tick)
        return actions

    @np.errstate(over="ignore", invalid="ignore")
    def _stepped(self, trained: np.ndarray) -> np.ndarray:
        """Return x / w after the change of the training has been added to x."""
        if self.weight == ONE:
            return trained
        factor = min(ONE / self.weight, LONGEST_STEP)
        model = self.average.combine((trained, self.model, self.model), (factor, -factor, 1.0))
        model = with_buffers(model, trained[len(trained) - self._buffers :])
        return model if is_finite(model) else trained

    @np.errstate(over="ignore", invalid="ignore")
    def _pay_debt(self) -> None:
        """Subtract a parcel from x and w, but at most half of w in a round."""
        debt, *others = self._debts
        paid = min(debt.number, self.weight // 2)
        self.weight -= paid
        factor = paid / self.weight
        model = self.average.combine((self.model, debt.payload), (1.0 + factor, -factor))
        model = with_buffers(model, self.model[len(model) - self._buffers :])
        self.model = model if is_finite(model) else self.model
        rest = [debt._replace(number=debt.number - paid)] if paid < debt.number else []
        self._debts = (*rest, *others)

    def _inquire(self, tick: int) -> list[Action]:
        """Ask for overdue receipts. A peer that is given up is still asked, in case it returns."""
        wait = self._patience * (self.pace.hop + len(self._open) * (self.pace.model_hop - 1))
        actions: list[Action] = []
        for peer, (parcel, asked) in sorted(self._open.items()):
            if tick > parcel.tick + wait:
                if asked == INQUIRIES:
                    self._parcels.append(parcel)
                    self._given_up += (parcel,)
                    parcel = parcel._replace(payload=None, number=0)
                self._open[peer] = parcel, asked + 1
                actions += to_each(
                    [peer], INQUIRY, self.node, self._cycle, tick, None, parcel.cycle
                )
        return actions

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        actions: list[Action] = []
        for one in messages:
            if one.kind == RECEIPT:
                self._close(one)
            else:
                actions.append(self._receipt(tick, one))
        if not self._training:
            self._merge(tick)
        return actions

    def _receipt(self, tick: int, message: Message) -> Message:
        """Settle the parcel that has arrived or is asked about. Each is taken at most once."""
        sender, is_parcel = message.source, message.kind == MODEL
        cycle, settled = (
            message.cycle if is_parcel else message.number,
            self._settled.get(sender, 0),
        )
        self._settled[sender] = max(cycle, settled)
        if is_parcel and cycle > settled and self.average.takes(message.payload):
            self._taken[sender] = cycle
            self._parcels.append(message)
        outcome = TAKEN if self._taken.get(sender) == cycle else NOT_TAKEN
        outcome = LATE if is_parcel and cycle <= settled else outcome
        return Message(RECEIPT, self.node, sender, self._cycle, tick, (outcome,), cycle)

    def _close(self, receipt: Message) -> None:
        (outcome,), (parcel, _) = receipt.payload, self._open.get(receipt.source, (None, 0))
        if outcome == LATE:
            self._patience *= 2
        if parcel is not None and parcel.cycle == receipt.number:
            del self._open[receipt.source]
            if outcome != TAKEN and parcel.number:
                self._parcels.append(parcel)
            elif not parcel.number:
                if outcome == TAKEN:
                    self._debts += tuple(o for o in self._given_up if o.target == parcel.target)
                self._given_up = tuple(o for o in self._given_up if o.target != parcel.target)

    def _merge(self, tick: int) -> None:
        """Add the parcels to x and w, in ascending order of node ids."""
        parcels, self._parcels = self._parcels, []
        if not parcels:
            return
        own = Message(MODEL, self.node, self.node, self._cycle, tick, self.model, self.weight)
        shares = sorted([own, *parcels], key=lambda one: one.source)
        weights = [one.number for one in shares]
        self.model = self.average([one.payload for one in shares], weights, own=self.model)
        self.weight = sum(weights)
        if received := [one for one in parcels if one.source != self.node]:
            self.record_update(tick, self._cycle, received)
