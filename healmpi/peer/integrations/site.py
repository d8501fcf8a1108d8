"""A site: a peer that consists of the ranks of a torch process group (docs/sites.md).

Only the first rank has a Stage. It broadcasts commands (sites/commands.py), so all ranks change
their model in the same call. Each call ends with the Session's Status, which all ranks then show.

A step in which nothing is due costs one small broadcast. Waiting for the team may take longer than
the group's timeout. An error of the first rank's peer, such as a refusal, is raised on all ranks.
"""

import atexit
import contextlib
import os
import secrets
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any, cast

import numpy as np

from healmpi.learning.privacy.options import NONE, SAMPLE
from healmpi.peer.arguments import Arguments
from healmpi.peer.checkpoint.resume import Restart
from healmpi.peer.integrations.sites.commands import CommandChannel, SiteModel
from healmpi.peer.integrations.sites.parallelism import parallel_model_of
from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.peer.integrations.sites.replicas import Replicas
from healmpi.peer.integrations.sites.store_gather import ShardPublisher, gather
from healmpi.peer.options import Plan
from healmpi.peer.session import Status
from healmpi.peer.shared_state import Place
from healmpi.peer.shutdown import NEEDED_STEP_TIMEOUT_S, SAVE_TIMEOUT_S, SHUTDOWN, SHUTDOWN_POLL_S
from healmpi.peer.stages.stage import Stage, Standing
from healmpi.peer.stages.store import Store
from healmpi.peer.status import TeamStatus
from healmpi.peer.training.accumulation import Accumulation
from healmpi.peer.training.last_steps import ModelAccess
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.samples import count_of, needs_samples
from healmpi.settings import UsageError

SIGNAL_TIMEOUT_S = 5.0
"""How long a rank waits for its own signal after the first rank's shutdown."""


class Site:
    """One rank of a site, with the methods of a Stage. Raises UsageError.

    Only the first rank's plan and arguments count, except for `optimizer`. `step` and `close` are
    collective calls, and so is `global_model` while the site is open.
    """

    def __init__(
        self,
        module: Any,
        group: Any,
        read_plan: Callable[[], Plan],
        given: Arguments,
        team: Mapping[str, str] | None = None,
    ):
        self._ranks = Ranks(group, module)
        self.in_site = Place(self._ranks.rank, self._ranks.count)
        self._commands = CommandChannel(self._ranks)
        self._session: Stage | None = None
        self._publisher: ShardPublisher | None = None
        self._process = os.getpid()
        self._last_model: np.ndarray | None = None
        self.is_open = True
        self.shutdowns = 0
        self._waits = given.wait is not False
        self._steps = 0
        self._finished_steps = 0
        self._in_step = threading.Lock()
        self._is_shut_down = threading.Event()
        settings = self._commands.together(
            "Peer(...)", lambda: self._common_settings(read_plan, given)
        )
        self.unit: str = settings["unit"]
        self.local: list[str] = settings["local"]
        self.needs_samples: bool = settings["needs_samples"]
        self._parallel = parallel_model_of(
            module, settings["local"], self._ranks, team, given.optimizer
        )
        self._accumulation = Accumulation(given.optimizer)
        self._commands.parallel = self._parallel
        self._model = SiteModel(self._parallel, self._commands)
        try:
            self._together(
                "Peer(...)", lambda: self._join(given, settings["prefix"]), may_wait=True
            )
        except BaseException:
            self.leave()
            raise
        SHUTDOWN.add(self)
        # Whoever reaches the group's store can read the shards there.
        if self._session is None and self.unit == NONE:
            self._offer_shard(settings["prefix"])

    def _offer_shard(self, prefix: str) -> None:
        parallel = self._parallel
        if not isinstance(parallel, Replicas) and self._ranks.rank in parallel.senders():
            self._publisher = ShardPublisher(parallel, self._ranks, prefix)
            atexit.register(self.leave)

    def _common_settings(self, read_plan: Callable[[], Plan], given: Arguments) -> dict[str, Any]:
        """What the other ranks must know of the options."""
        if given.are_ranks:
            why = "expected HOST:PORT at which other peers reach the first rank of process_group"
            raise UsageError("listen", None, f"{why}, or else `join`")
        self._plan = read_plan()
        config = self._plan.config
        if config.privacy.unit == SAMPLE:
            why = "the ranks of a process_group add up gradients that are not clipped"
            raise UsageError("privacy.unit", SAMPLE, f"{why}; expected 'node', or a Peer for each")
        return {
            "local": config.model.local,
            "unit": config.privacy.unit,
            "needs_samples": needs_samples(config),
            "prefix": f"healmpi/{secrets.token_hex(8)}",  # of its keys in the group's store
        }

    def _join(self, given: Arguments, prefix: str) -> None:
        parallel = self._parallel

        def read() -> np.ndarray | None:
            if isinstance(parallel, Replicas):
                return parallel.own.read()
            if self.unit != NONE:
                raise UsageError("the shards of a private site are gathered only in peer.step()")
            return gather(parallel, self._ranks, prefix, self._finished_steps)

        access = ModelAccess(
            parallel.own, read, is_site=True, has_lost_rank=lambda: self._commands.has_lost_rank
        )
        given = given._replace(optimizer=None)  # `step` passes on only whole updates
        self._session = Stage(cast(BorrowedModel, self._model), self._plan, given, access)

    @property
    def _first(self) -> Stage:
        assert self._session is not None
        return self._session

    @property
    def store(self) -> Store | None:
        return None if self._session is None else self._session.store

    def on_first(self, work: Callable[[Stage], Any]) -> Any:
        """Work with the first rank's Stage. All ranks get the result, through JSON."""
        return self._together("steps()", lambda: work(self._first), may_wait=True)

    def exchange(self, value: Any) -> list[Any]:
        return self._ranks.exchange(value)

    def conclude(self) -> None:
        """Call this after the last collective."""
        self._ranks.conclude()

    def _together(self, call: str, work: Callable[[], Any], may_wait: bool = False) -> Any:
        def with_status() -> tuple[Any, Status, Standing]:
            result = work()
            status = self._first.status
            # Each rank adds the steps itself, since only a status that has changed is broadcast.
            return result, _advanced(status, -self._steps), self._first.standing

        result, fields, standing = self._commands.together(call, with_status, may_wait)
        self.standing = Standing(*standing)
        status = Status(*fields)
        self.status = _advanced(status, self._steps)._replace(
            members=tuple(status.members),
            place=Place(*status.place),
            restart=Restart(*status.restart),
        )
        if status.shutdowns != self.shutdowns:
            self.shutdowns = status.shutdowns
            self._is_shut_down.set()
        return result

    def shut_down(self, ends: bool) -> None:
        """Submit and save after a signal (shutdown.py).

        If a step comes soon, all ranks handle the signal at its end.
        """
        if self._session is None:
            if not self._is_shut_down.wait(NEEDED_STEP_TIMEOUT_S) and self._publisher:
                self._publisher.publish()
        else:
            self._session.shut_down(ends)
        # A handler may end the process or use the group, so it must not run between two commands.
        if self._in_step.acquire(timeout=SAVE_TIMEOUT_S):
            self._in_step.release()
        self._is_shut_down.clear()

    @property
    def place(self) -> Place:
        return self.status.place

    @property
    def global_step(self) -> int:
        return self.status.global_step

    def team_status(self) -> TeamStatus:
        if self._session is None:
            raise UsageError("only the first rank of process_group knows the status of the team")
        return self._session.team_status()

    def step(self, samples: Any) -> None:
        count = self._sum_of(samples) if self.needs_samples else count_of(samples, is_needed=False)
        total = self._accumulation.add(count)
        if total is None:
            return
        self._steps += 1
        with (
            self._in_step,
            self._publisher.stepping() if self._publisher else contextlib.nullcontext(),
        ):
            self._together("step()", lambda: self._first.step(total), may_wait=self._waits)
            self._finished_steps += 1
        if self._is_shut_down.is_set():
            self._await_signal()

    def _await_signal(self) -> None:
        """Wait for this rank's signal. The first rank's handler may send it, as in Lightning."""
        deadline = time.monotonic() + SIGNAL_TIMEOUT_S
        while self._is_shut_down.is_set() and time.monotonic() < deadline:
            time.sleep(SHUTDOWN_POLL_S)
        self._is_shut_down.clear()

    def _sum_of(self, samples: Any) -> int:
        """The samples of all ranks in this step. If one has no proper number, all raise."""
        try:
            count = count_of(samples, is_needed=True)
        except UsageError:
            self._ranks.sum(np.array([0, 1]))
            raise
        total, refusals = self._ranks.sum(np.array([count, 0]))
        if refusals:
            raise UsageError(
                "another rank of process_group has given peer.step no proper `samples`"
            )
        return int(total)

    def note_position(self, position: str) -> None:
        if self._session is not None:
            self._session.note_position(position)

    def record(self, figures: Mapping[bytes, float]) -> None:
        if self._session is not None:
            self._session.record(figures)

    def global_model(self) -> Any:
        if not isinstance(self._parallel, Replicas):
            raise UsageError(
                "global_model() cannot copy a sharded model. After close(), the model itself has "
                "the last average"
            )
        own = self._parallel.own
        if self.is_open:
            self._together("global_model()", lambda: None)
            return own.copy_with(self._common())
        if self._session is not None:
            return own.copy_with(self._session.common)
        if self._last_model is None:
            raise UsageError("this Peer has left after an error; only rank 0 has the last average")
        return own.copy_with(self._last_model)

    def _common(self) -> np.ndarray:
        is_first = self._ranks.is_first
        vector = self._first.common if is_first else np.empty(self._parallel.size, np.float32)
        self._ranks.broadcast(vector)
        return vector

    def close(self) -> None:
        if not self.is_open:
            return
        try:
            self._together("close()", lambda: None)  # a rank with more steps is told so here
            if not isinstance(self._parallel, Replicas):
                self._parallel.renew_digests()
            self._together("close()", self._finish, may_wait=True)
            if self._publisher:
                self._publisher.close()
            if isinstance(self._parallel, Replicas):
                common = self._common()  # so that each rank can save it without the others
                self._last_model = None if self._ranks.is_first else common
            self._ranks.conclude()
        finally:
            self.leave()

    def _finish(self) -> None:
        self._first.close()
        # Each rank's last forward pass has changed its buffers in another way.
        model = self._model
        start = model.size - model.buffers
        model.load(model.read((start, model.size)), exactly=True, start=start)
        model.load_carried(model.carried())

    def leave(self) -> None:
        """Leave without a collective, since the other ranks may be anywhere after an exception."""
        self.is_open = False
        if self._publisher and os.getpid() == self._process:
            atexit.unregister(self.leave)
            with SHUTDOWN.children.ignored():
                self._publisher.publish()
                self._publisher.close()
        if self._session is None:
            self._is_shut_down.set()
            self._parallel.close()
        else:
            self._session.leave()
        SHUTDOWN.remove(self)


def _advanced(status: Status, steps: int) -> Status:
    return status._replace(progress=status.progress + steps, global_step=status.global_step + steps)
