"""One process as a member of a team: from joining, over its steps, to leaving (api/peer.py)."""

from __future__ import annotations

import atexit
import logging
import math
import os
from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np

from healmpi.learning.borrowed import BorrowedModel
from healmpi.learning.privacy.options import NONE
from healmpi.peer.diary import Diary, path_for
from healmpi.peer.download import PIECE
from healmpi.peer.envelope import LONGEST_HEAD
from healmpi.peer.guard import Guard
from healmpi.peer.layout import Layout
from healmpi.peer.loop import Loop
from healmpi.peer.member import Belongings, Member
from healmpi.peer.options import Plan, described
from healmpi.peer.post import Post, TcpPost
from healmpi.peer.rank_post import RankPost
from healmpi.peer.runner import Runner
from healmpi.peer.samples import count_of, needs_samples
from healmpi.plugins.finding import path_of
from healmpi.runs import launchers
from healmpi.settings import UsageError
from healmpi.transport.tcp.links import State

LOG = logging.getLogger("healmpi.peer")

LARGEST_FRAGMENT = 2**31 - 1

LONGEST_WAIT_S = 10**6

WAITS_S, WAITS_OF_RANKS_S = (60, 10), (600, LONGEST_WAIT_S)
"""The defaults of `timeout` and `linger`. A launcher ends all ranks if one dies, so they can wait."""

FOUNDER_S = 60.0
"""Longest wait of a peer that founds a team unless another one answers."""

TURN_S = 30.0
"""Longest wait of a last fragment for its turn, unless `linger` is shorter. It saves memory."""


class Arguments(NamedTuple):
    """Those of `Peer`, as the user has given them."""

    listen: Any
    join: Any
    key: Any
    timeout: Any
    linger: Any
    log: Any
    spent: Any


class Status(NamedTuple):
    """See the properties of `Peer`."""

    round: int
    is_hub: bool
    members: tuple[str, ...]
    epsilon: float
    has_budget: bool


class Membership:
    """Making it joins or founds a team. Its methods do what those of `Peer` say.

    - unit: of its privacy
    """

    def __init__(self, model: BorrowedModel, plan: Plan, given: Arguments):
        listen, join, key, timeout, linger, log, spent = given
        usual = WAITS_OF_RANKS_S if listen is None else WAITS_S
        timeout = usual[0] if timeout is None else timeout
        linger = usual[1] if linger is None else linger
        for name, value in (("timeout", timeout), ("linger", linger)):
            if type(value) not in (int, float) or not 0 <= value <= LONGEST_WAIT_S:
                raise UsageError(name, value, f"expected seconds, from 0 to {LONGEST_WAIT_S}")
        config = plan.config
        self.needs_samples = needs_samples(config)
        self._model = model
        self._linger = linger
        self.unit = config.privacy.unit
        if spent is not None and self.unit == NONE:
            raise UsageError("spent", spent, "it needs privacy.unit = 'sample' or 'node'")
        count = None if plan.has_fragments else 1
        layout = Layout.of(self._model.size, self._model.buffers, self._model.places, count)
        if layout.longest > LARGEST_FRAGMENT:
            why = f"it has {layout.size} trained values, and the limit is {LARGEST_FRAGMENT}"
            raise UsageError("model", type(model.module).__name__, f"{why} with these options")
        own = self._belongings(layout, described(plan))
        largest = 4 * max(config.chosen.vector_size(layout.longest), PIECE) + LONGEST_HEAD
        self._ranks = _ranks(join, timeout) if listen is None else None
        post = self._ranks or _post(listen, join, key, largest)
        try:
            path = None if log is None else path_for(log, post.address, is_shared=listen is None)
            kept = None if spent is None else path_for(spent, post.address, listen is None, "spent")
            if kept is not None and kept == path:
                raise UsageError("spent", spent, "expected another file than `log`")
            private = config.privacy, self._model, config.learner.local_steps, kept
            self._guard = None if self.unit == NONE else Guard(*private)
            self._diary = None if path is None else Diary(path, post.address)
        except BaseException:
            post.close()
            raise
        self._member = Member(plan, own, post, self._diary)
        self._loop = Loop(self._model, layout, self._member.desk, self._member.wake, self._guard)
        self._process = os.getpid()
        self.is_open = True
        self._last_model: np.ndarray | None = None  # the mean of all ranks
        self._member.start()
        atexit.register(self.leave)
        if self._ranks is not None:
            self._ranks.before_finalize(self.leave)
        try:
            if not self._loop.join(max(timeout, FOUNDER_S) if post.may_found else timeout):
                raise UsageError("join", join, self._why_alone(timeout))
        except BaseException:
            self.leave()
            raise

    def _belongings(self, layout: Layout, options: dict[str, str]) -> Belongings:
        model = self._model
        values = [model.read(span) for span in layout.fragments]
        own = Belongings(layout, options | model.description(), values, model.most_carried)
        if self.unit == NONE:
            return own._replace(
                frozen_digests=model.frozen_digests,
                carried=model.carried,
                carried_digests=model.carried_digests,
            )
        # What the loop changes later has no noise.
        digests, carried = model.frozen_digests(), model.carried()
        return own._replace(frozen_digests=lambda: digests, carried=lambda: carried)

    def _why_alone(self, timeout: float) -> str:
        reasons = {
            None: "no answer",
            State.LOST: "the connection has ended",
            State.UP: "it has not sent the model, or cannot reach the address in `listen`",
            State.REFUSED: State.REFUSED.value,
        }
        seeds = "; ".join(
            f"{one.address}: {reasons[one.state]}" for one in self._member.directory.seeds
        )
        return (
            f"expected a running peer, but none has sent its model within {timeout:g} s ({seeds}). "
            "Check addresses, key and firewalls, or raise `timeout`. The first peer has no `join`"
        )

    def make_private(self, optimizer: Any, loader: Any, loss_reduction: Any) -> tuple[Any, Any]:
        assert self._guard is not None
        return self._guard.make_private(optimizer, loader, loss_reduction)

    def step(self, samples: Any) -> None:
        self._loop.step(count_of(samples, self.needs_samples))

    def record(self, figures: Mapping[bytes, float]) -> None:
        if self._diary:
            self._diary.record(figures, self._member.desk.steps)

    @property
    def _runner(self) -> Runner:
        assert self._member.runner is not None
        return self._member.runner

    @property
    def status(self) -> Status:
        return Status(
            round=self._runner.round,
            is_hub=self._runner.is_hub,
            members=self._member.members,
            epsilon=self._guard.budget.epsilon if self._guard else math.inf,
            has_budget=self._guard is None or self._guard.budget.left > 0,
        )

    @property
    def common(self) -> np.ndarray:
        """The values of the last average."""
        last = self._last_model
        return np.concatenate(self._runner.common) if last is None else last

    def global_model(self) -> Any:
        return self._model.copy_with(self.common)

    def close(self) -> None:
        ranks = self._ranks if self.is_open else None
        try:
            if self.is_open:
                self._loop.hand_over_last(self._linger, min(self._linger, TURN_S))
                if missing := self._loop.take_last():
                    LOG.warning("this peer's model may not be the team's last one: %s", missing)
            if ranks is not None:
                ranks.result = self._loop.release()
        finally:
            self.leave()
        if ranks is not None and ranks.result is not None:
            self._last_model = ranks.result
            self._model.load(ranks.result, exactly=True)

    def leave(self) -> None:
        atexit.unregister(self.leave)
        if self.is_open and os.getpid() == self._process:
            self.is_open = False
            self._member.stop()
            self._model.close()
            if self._diary:
                self._diary.close()
            if self._guard:
                self._guard.close()


def _ranks(join: Any, timeout_s: float) -> RankPost:
    if launchers.given_rank() is None or launchers.is_started_by_hand():
        why = "expected HOST:PORT at which other peers reach this one"
        raise UsageError(
            "listen", None, f"{why}, unless mpirun or srun --mpi=... starts the script"
        )
    if join:
        raise UsageError(
            "join", join, "expected it only together with `listen`; ranks need neither"
        )
    _, launched = launchers.launched_size() or ("", 1)
    return RankPost(launched, timeout_s)


def _post(listen: Any, join: Any, key: Any, largest: int) -> Post:
    if not isinstance(key, str | os.PathLike):
        raise UsageError("key", key, "expected the file that `healmpi key team.key` has written")
    seeds = [*filter(None, join.split(","))] if isinstance(join, str) else join or ()
    if not isinstance(seeds, list | tuple):
        raise UsageError("join", join, "expected a list of addresses")
    return TcpPost(listen, seeds, path_of(os.fspath(key)), largest)
