"""Records what each head of the streamed round contains, and asserts invariants 1 to 5.

It never reads marks or serials. A change is known by its payload, and each step adds 1 to a value of
its own in both halves of a fragment. round_team.py asserts invariants 6 and 7.

1. Equal head ids mean equal bits, unless a member knows that its values are rounded. Moves keep
   its rounding error as it is.
2. A head is replaced only by one with all its changes. That need not be a descendant, since a change
   that is sent again may reach two hubs.
3. No change enters a history twice, and what a member owes is what it has sent plus its carried
   error. In float32 without momentum and rounded states, a step has exactly its share, which here includes the
   factor of its move: from 1 up to what the view allows. After any merges it has at most
   that, and more than nothing.
4. A member drops a change only when its own head contains it.
5. A step has one weight throughout a fragment. Only sealed changes move a head, and a merge is a
   mean of two heads that each have a change that the other lacks. So members without steps move nothing.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from healmpi.peer.round.fragment import Fragment

TOLERANCE = 1e-4


class Content(NamedTuple):
    """What is in a head or a change.

    - changes: a bit for each
    - shares: the weights of the steps in those
    - is_merged, has_rounding: a merge has had an effect on it; a newcomer's rounded values have
    """

    changes: int
    shares: np.ndarray
    is_merged: bool = False
    has_rounding: bool = False

    def plus(self, other):
        assert not self.changes & other.changes, "3: a change enters a history twice"
        return self._replace(
            changes=self.changes | other.changes, shares=self.shares + other.shares
        )

    def merged(self, other):
        shares = np.maximum(self.shares, other.shares)
        return Content(
            self.changes | other.changes, shares, True, self.has_rounding or other.has_rounding
        )

    def has(self, changes):
        return not changes & ~self.changes


class Record:
    """Of one fragment in a whole team. is_exact: nothing is rounded, and there is no momentum."""

    def __init__(self, is_exact):
        self.is_exact = is_exact
        self.heads = {}  # id -> Content
        self.bits = {}  # by the id of a head
        self.payloads = {}  # id of a payload -> the payload, and its Content
        self.changes = 0
        self.merges = 0
        self.shortcuts = 0
        self.rounded_states = 0
        self.scaled_moves = 0


def are_close(first, second):
    return np.abs(first - second).max() < TOLERANCE


class RecordedFragment(Fragment):
    """A real fragment with one buffer, which tells the record what is done to it.

    - sealed, unsealed: the member's steps up to its last change, and since
    - own, last: the bits of all its changes, and the Content of the last one
    """

    def __init__(self, record, index, values, momentum, rules, head):
        super().__init__(index, values, momentum, len(values) - 1, rules, head)
        self.record = record
        self.unsealed = np.zeros(self.trained, np.float32)
        self.sealed = self.unsealed.copy()
        self.own = 0
        self.last = None
        self._owed = np.zeros(self.trained, np.float32)
        self._offset = 0  # of its values from those that its hub believes it to have
        record.heads.setdefault(self.head.id, Content(0, self.unsealed.copy()))
        self._check_head(0)

    @property
    def content(self):
        return self.record.heads[self.head.id]

    @property
    def _exact_content(self):
        """That of its values, if they count as those of a head."""
        return self.content._replace(has_rounding=self.content.has_rounding or self.is_rounded)

    @property
    def state(self):
        state = super().state
        self.record.heads.setdefault(state.head.id, self._exact_content)
        return state

    def take_state(self, state):
        super().take_state(state)
        self._offset = 0
        if state.is_rounded:
            self.record.rounded_states += 1
            exact = self._recorded_values(state.head.id)
            self._offset = self.values - exact
            assert abs(self._offset).max() <= abs(exact).max() / 250, "1: 8 bits are too coarse"

    def keep_rounding(self):
        content = self._exact_content
        super().keep_rounding()
        self.record.heads[self.head.id] = content
        self._check_head(content.changes)

    def _recorded_values(self, id):
        return np.frombuffer(self.record.bits[id], np.float32)[: len(self.values)]

    def pack(self, codec, values, base, share):
        payload = super().pack(codec, values, base, share)
        self._seal(share)
        self.record.payloads[id(payload)] = payload, self.last
        self._owed += self.last.shares
        self._pay(codec, payload)
        return payload

    def _seal(self, share):
        assert self.content.has(self.own), "4: a change is dropped too early"
        self.last = Content(1 << self.record.changes, share * self.unsealed)
        self.record.changes += 1
        self.own |= self.last.changes
        self.sealed += self.unsealed
        self.unsealed.fill(0)

    def _pay(self, codec, payload, factor=1):
        self._owed -= self.unpacked(codec, payload) / factor
        error = self._error if self.has_error else 0
        assert are_close(self._owed, error), "3: steps are neither sent nor carried"

    def move_for(self, changes, total_weight, factor_of):
        factor = 1

        def noted_factor(samples):
            nonlocal factor
            factor = factor_of(samples)
            boost, *_ = factor_of.args
            assert 1 <= factor < max(1, boost) + TOLERANCE, "3: a move is scaled too much"
            self.record.scaled_moves += factor > 1
            return factor

        move = super().move_for(changes, total_weight, factor_of and noted_factor)
        content = self.content
        for change in changes:
            _, added = self.record.payloads[id(change.payload)]
            content = content.plus(added._replace(shares=factor * added.shares))
            self._owed += self.unpacked(change.codec, change.payload)
        self._pay(move.codec, move.payload, factor)
        self.record.heads[move.id] = content
        return move

    def apply(self, move):
        before = self.content
        expected = self.values[:-1] + self.unpacked(move.codec, move.payload)
        super().apply(move)
        self._check_head(before.changes)
        assert len(self.momentum) or are_close(self.values[:-1], expected), "3: a move is not added"

    def advance_alone(self, values, entry, turn):
        before = self._exact_content
        if self.unsealed.any():
            self._seal(1.0)
        super().advance_alone(values, entry, turn)
        self.record.heads[self.head.id] = before.plus(self.last)
        self._check_head(before.changes)

    def shortcut_from(self, parent, theirs, codec):
        real = self._recorded_values(parent)[:-1]
        assert are_close(theirs, real), "1: a hub is wrong about a member's values"
        shortcut = super().shortcut_from(parent, theirs, codec)
        self.record.heads[shortcut.head.id] = self.content
        self.record.shortcuts += 1
        return shortcut

    def take_shortcut(self, shortcut):
        before = self.content
        super().take_shortcut(shortcut)
        self._check_head(before.changes)

    def install(self, state):
        ours = self._exact_content
        theirs = self.record.heads[state.head.id]
        our_values = self.values
        super().install(state)
        if self.head.id != state.head.id:
            is_fork = not (ours.has(theirs.changes) or theirs.has(ours.changes))
            assert is_fork, "5: a side without new steps has a weight"
            self._check_mean(our_values, state.values.view(np.float32))
            self.record.heads[self.head.id] = ours.merged(theirs)
            self.record.merges += 1
        self._check_head(ours.changes)

    def _check_mean(self, ours, theirs):
        apart = theirs - ours
        moved = self.values - ours
        part = np.clip(moved @ apart / (apart @ apart or 1), 0, 1)
        assert are_close(moved, part * apart), "5: a merge is no mean of its parents"

    def _check_head(self, former_changes):
        content = self.content
        assert content.has(former_changes), "2: a head is replaced by one that lacks a change"
        if self.is_rounded:
            self._check_rounded()
            return
        self._offset = 0
        bits = self.values.tobytes() + self.momentum.tobytes()
        if self.head.id in self.record.bits:
            assert bits == self.record.bits[self.head.id], "1: equal ids have different bits"
            return
        self.record.bits[self.head.id] = bits
        weights = self.values[:-1]
        assert are_close(*weights.reshape(2, -1)), "5: a step has two weights"
        assert 0 <= self.values[-1] <= 1, "5: a buffer is no mean"
        if content.has_rounding:
            return
        if self.record.is_exact and content.is_merged:
            excess = (weights - content.shares).max()
            assert excess < TOLERANCE, f"3: a step has more than its share, by {excess}"
            assert (weights[content.shares > 0] > 0).all(), "3: a merge has erased a step"
        elif self.record.is_exact:
            assert are_close(weights, content.shares), "3: a step does not have its share"

    def _check_rounded(self):
        believed = self.values - self._offset
        self.record.bits.setdefault(self.head.id, believed.tobytes())
        is_kept = are_close(believed, self._recorded_values(self.head.id))
        assert is_kept or len(self.momentum), "1: a move changes a rounding error"
