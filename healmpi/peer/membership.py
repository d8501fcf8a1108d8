"""One process as a member of a team: from joining, over its steps, to leaving (api/peer.py)."""

from __future__ import annotations

import atexit
import contextlib
import logging
import math
import os
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.learning.privacy.options import NONE
from healmpi.peer.checkpoints import Folder
from healmpi.peer.diary import Diary, path_for
from healmpi.peer.download import largest_envelope
from healmpi.peer.farewell import FAREWELL, NEEDED_STEP_S, NEXT_STEP_S, SAVING_S
from healmpi.peer.guard import Guard
from healmpi.peer.keeper import Keeper, interval_of
from healmpi.peer.loop import Loop
from healmpi.peer.member import Member
from healmpi.peer.model.borrowed import BorrowedModel
from healmpi.peer.options import Plan, require_exact
from healmpi.peer.post import Post, TcpPost, is_reachable
from healmpi.peer.rank_post import RankPost
from healmpi.peer.resume import start_of
from healmpi.peer.runner import Runner
from healmpi.peer.samples import count_of, needs_samples
from healmpi.peer.start import belongings_of, steps_in
from healmpi.peer.status import TeamStatus, status_of
from healmpi.runs import launchers
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.links import State

LOG = logging.getLogger("healmpi.peer")

LOOK_S = 0.05

LONGEST_WAIT_S = 10**6

TIMEOUT_S = 60
LINGER_S = 10
"""The defaults of `timeout` and `linger`."""

TIMEOUT_OF_RANKS_S = 600
LINGER_OF_RANKS_S = LONGEST_WAIT_S
"""The same among ranks. A launcher ends all of them if one dies, so they can wait."""

FOUNDER_S = 60.0
"""Longest wait of a peer that founds a team unless another one answers."""

WAITING_SHARE = 0.25
"""After this share of `timeout` without a team, a peer that has steps goes on alone."""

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
    advertise: Any
    checkpoint: Any
    checkpoint_every: Any
    progress: Any

    @property
    def are_ranks(self) -> bool:
        return self.listen is None and not self.join


class Status(NamedTuple):
    """See the properties of `Peer`. farewells: how many it has made in its steps."""

    round: int
    is_hub: bool
    members: tuple[str, ...]
    epsilon: float
    has_budget: bool
    progress: int
    farewells: int


class Membership:
    """Making it joins or founds a team. Its methods do what those of `Peer` say.

    - is_sharded: the model can be read only in a step, together with other ranks
    - unit: of its privacy
    """

    def __init__(
        self, model: BorrowedModel, plan: Plan, given: Arguments, is_sharded: bool = False
    ):
        usual_timeout = TIMEOUT_OF_RANKS_S if given.are_ranks else TIMEOUT_S
        usual_linger = LINGER_OF_RANKS_S if given.are_ranks else LINGER_S
        timeout = _seconds("timeout", given.timeout, usual_timeout)
        self._linger = _seconds("linger", given.linger, usual_linger)
        self.needs_samples = needs_samples(plan.config)
        self._model = model
        self.unit = plan.config.privacy.unit
        if given.spent is not None and self.unit == NONE:
            raise UsageError("spent", given.spent, "it needs privacy.unit = 'sample' or 'node'")
        self._needs_step = is_sharded or self.unit != NONE
        self._in_loop = threading.RLock()  # held by the thread that uses the Loop
        self._has_loop_ended = False
        self._farewell: threading.Event | None = None  # is set once it is done
        self.farewells = 0
        self._last_model: np.ndarray | None = None  # the mean of all ranks
        self._process = os.getpid()
        with contextlib.ExitStack() as undo:
            self._set_up(plan, given, timeout, undo)
            undo.pop_all()
        self.is_open = True
        self._member.start()
        atexit.register(self.leave)
        if self._ranks is not None:
            self._ranks.before_finalize(self.leave)
        try:
            if not self._loop.join(max(timeout, FOUNDER_S) if self._post.may_found else timeout):
                raise UsageError("join", given.join, self._why_alone(timeout))
        except BaseException:
            self.leave()
            raise
        FAREWELL.add(self)

    def _set_up(
        self, plan: Plan, given: Arguments, timeout: float, undo: contextlib.ExitStack
    ) -> None:
        config = plan.config
        steps = steps_in(given.progress)
        interval = interval_of("checkpoint_every", given.checkpoint_every, given.checkpoint)
        own = belongings_of(self._model, plan)
        largest = largest_envelope(config.chosen.vector_size(own.layout.longest))
        self._ranks = _ranks(given, timeout) if given.are_ranks else None
        post = self._ranks or _post(given, plan, largest)
        self._post = post
        undo.callback(post.close)
        log, spent, checkpoint = _paths(given, post.address)
        self._folder = None if checkpoint is None else Folder(checkpoint)
        if self._folder is not None:
            undo.callback(self._folder.close)
        start = start_of(self._model, own, steps or 0, self._folder)
        own = own._replace(
            is_counted=steps is not None or start.progress > 0,
            waiting=round(WAITING_SHARE * timeout * TICKS_IN_S),
        )
        keeper = None if self._folder is None else Keeper(self._folder, interval)
        self._guard = None
        if self.unit != NONE:
            self._guard = Guard(config.privacy, self._model, config.learner.local_steps, spent)
        self._diary = None if log is None else Diary(log, post.address)
        member = Member(plan, own, start, post, self._diary, keeper)
        self._member = member
        self._loop = Loop(self._model, own.layout, member.desk, member.wake, self._guard)

    def _why_alone(self, timeout: float) -> str:
        if is_reachable(self._post.address):
            obstacle = "cannot reach the address in `listen`"
        else:
            obstacle = "has an older healmpi; install the same version"
        reasons = {
            None: "no answer",
            State.LOST: "the connection has ended",
            State.UP: f"it has not sent the model, or {obstacle}",
            State.REFUSED: State.REFUSED.value,
        }
        causes = [f"{seed.address}: {reasons[seed.state]}" for seed in self._member.directory.seeds]
        if isinstance(self._post, TcpPost):
            causes += [f"{name}: this host is not known" for name in self._post.unknown]
        seeds = "; ".join(causes)
        return (
            f"expected a running peer, but none has sent its model within {timeout:g} s ({seeds}). "
            "Check addresses, key and firewalls, or raise `timeout`. The first peer has no `join`"
        )

    def make_private(self, optimizer: Any, loader: Any, loss_reduction: Any) -> tuple[Any, Any]:
        assert self._guard is not None
        return self._guard.make_private(optimizer, loader, loss_reduction)

    def step(self, samples: Any) -> None:
        with self._in_loop:
            self._loop.step(count_of(samples, self.needs_samples))
            if (farewell := self._farewell) is not None:
                self.farewells += 1
                self._flush(farewell, hands_over=True)

    # The farewell.

    def see_off(self, ends: bool, next_step_s: float = NEXT_STEP_S) -> None:
        """See farewell.py. The loop's next step does the work, if it comes soon."""
        farewell = threading.Event()
        self._farewell = farewell
        deadline = time.monotonic() + (NEEDED_STEP_S if self._needs_step else next_step_s)
        while not self._has_loop_ended and time.monotonic() < deadline:
            if farewell.wait(LOOK_S):
                break
        if self._in_loop.acquire(timeout=NEXT_STEP_S):
            try:
                self._flush(farewell, hands_over=not (self._needs_step or self._has_loop_ended))
            finally:
                self._in_loop.release()
        else:  # a step is at it, or waits for other ranks
            self._flush(farewell, hands_over=False)
        if ends:
            self._stop()

    def _flush(self, farewell: threading.Event, hands_over: bool) -> None:
        desk = self._member.desk
        if self._farewell is farewell:
            self._farewell = None
            if hands_over:
                self._loop.flush()
            desk.flushed = farewell
            self._member.wake()
        deadline = time.monotonic() + SAVING_S
        while time.monotonic() < deadline and not farewell.wait(LOOK_S):
            if desk.has_ended.is_set():  # it saves when it stops
                break
        farewell.set()

    # What the user asks for.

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
            progress=self._loop.progress,
            farewells=self.farewells,
        )

    def team_status(self) -> TeamStatus:
        present = self._member.progress.present
        return status_of(self._post.address, self.status.progress, self._runner.round, present)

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
                with self._in_loop:
                    self._has_loop_ended = True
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
        if not self.is_open or os.getpid() != self._process:
            return
        try:
            if not (self._has_loop_ended or self._needs_step):
                FAREWELL.hold()  # SIGTERM may have caused the exception that has ended the loop
        finally:
            self._release()

    def _release(self) -> None:
        if not self.is_open:  # the user's handler has closed the peer
            return
        atexit.unregister(self.leave)
        self.is_open = False
        self._has_loop_ended = True
        self._stop()
        FAREWELL.remove(self)
        self._model.close()
        if self._folder:
            self._folder.close()
        if self._guard:
            self._guard.close()

    def _stop(self) -> None:
        """Say goodbye, and finish the files. Any thread may call this, also again."""
        self._member.stop()
        if self._diary:
            self._diary.close()


def _seconds(name: str, value: Any, usual: float) -> float:
    if value is None:
        return usual
    if type(value) not in (int, float) or not 0 <= value <= LONGEST_WAIT_S:
        raise UsageError(name, value, f"expected seconds, from 0 to {LONGEST_WAIT_S}")
    return value


def _paths(given: Arguments, address: str) -> list[Path | None]:
    """Those of `log`, `spent` and `checkpoint`."""
    if not is_reachable(address) and "{peer}" in str(given.spent):
        why = "expected a name without {peer}, since a peer without `listen` has no lasting address"
        raise UsageError("spent", given.spent, why)
    paths: dict[str, Path | None] = {}
    for argument in ("log", "spent", "checkpoint"):
        value = getattr(given, argument)
        path = None if value is None else path_for(value, address, given.are_ranks, argument)
        for other, taken in paths.items():
            if path is not None and path == taken:
                raise UsageError(argument, value, f"expected another file than `{other}`")
        paths[argument] = path
    return [*paths.values()]


def _ranks(given: Arguments, timeout_s: float) -> RankPost:
    if launchers.given_rank() is None or launchers.is_started_by_hand():
        why = "expected HOST:PORT at which other peers reach this one, or else `join`"
        raise UsageError(
            "listen", None, f"{why}, unless mpirun or srun --mpi=... starts the script"
        )
    if given.advertise is not None:
        raise UsageError("advertise", given.advertise, "expected it only together with `listen`")
    _, launched = launchers.launched_size() or ("", 1)
    return RankPost(launched, timeout_s)


def _post(given: Arguments, plan: Plan, largest: int) -> Post:
    if given.listen is None:
        require_exact(plan, "in a Peer without `listen`")
    return TcpPost(given.listen, given.join, given.key, largest, given.advertise)
