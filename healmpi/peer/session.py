"""One process as a member of a team: from joining, over its steps, to leaving (peer/peer.py)."""

import atexit
import contextlib
import functools
import logging
import math
import os
import secrets
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import numpy as np

from healmpi.learning.privacy.options import NONE
from healmpi.machine import launchers
from healmpi.peer.arguments import Arguments
from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.checkpoint.local_file import LocalCapture
from healmpi.peer.checkpoint.lock import LEASE_S
from healmpi.peer.checkpoint.resume import Restart, start_of
from healmpi.peer.checkpoint.revocations import SavedRevocations
from healmpi.peer.checkpoint.writer import CheckpointWriter, interval_of
from healmpi.peer.event_log import EventLog, path_for
from healmpi.peer.keys.keyring import Keyring
from healmpi.peer.launch.rendezvous import TEAM_TIMEOUT_S, transport_of
from healmpi.peer.launch.settings import HAS_PEER
from healmpi.peer.member_thread import MemberThread, real_environment
from healmpi.peer.options import Plan, require_streamed
from healmpi.peer.privacy.default_file import default_file
from healmpi.peer.privacy.guard import Guard
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership.download import largest_envelope
from healmpi.peer.protocol.membership.member import Member
from healmpi.peer.protocol.membership.other_stages import StagePassed
from healmpi.peer.protocol.membership.watcher import Watcher
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import UNKNOWN, Training
from healmpi.peer.shared_state import Place
from healmpi.peer.shutdown import SHUTDOWN, exiting_on_sigterm
from healmpi.peer.stages.interlude import free_port
from healmpi.peer.stages.store import Store
from healmpi.peer.status import TeamStatus, status_of
from healmpi.peer.training.accumulation import Accumulation
from healmpi.peer.training.initial_state import count_in, steps_in
from healmpi.peer.training.last_steps import LastSteps, ModelAccess
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.samples import count_of, needs_samples
from healmpi.peer.training.watching_loop import WatchingLoop
from healmpi.peer.transport.authentication import Key, fingerprint_of, open_key, role_of
from healmpi.peer.transport.interface import BlockingTransport
from healmpi.peer.transport.mpi import MpiTransport
from healmpi.peer.transport.tcp import TcpTransport
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.identity import Role, is_reachable

LOG = logging.getLogger("healmpi.peer")

LONGEST_WAIT_S = 10**6

TIMEOUT_S = 60
LINGER_S = 10
"""The default of `timeout`, and how long `close` waits by default for peers that make no steps."""

LAUNCHED_LINGER_S = 3600
"""The latter under the launcher, whose other scripts are known to come to this end too."""

GATHER_TIMEOUT_S = 600
"""The default of `timeout` with `min_peers`, since somebody may have to start the others."""

TIMEOUT_OF_RANKS_S = 600
LINGER_OF_RANKS_S = LONGEST_WAIT_S
"""The same among ranks. A launcher ends all of them if one dies, so they can wait."""

FOUNDER_TIMEOUT_S = 60.0
"""Longest wait of a peer that founds a team unless another one answers."""

WAITING_SHARE = 0.25
"""After this share of `timeout` without a team, a peer that has steps goes on alone."""

SYNC_REQUEST_TIMEOUT_S = 30.0
"""Longest wait of a last fragment for its turn, unless `linger` is shorter. It saves memory."""

SEED_BITS = 31
"""numpy and Lightning take 32 bits, and users add a rank or an epoch."""


class SessionStage(Protocol):
    """What a Session needs of its stage. stages/stage.py describes these."""

    id: StageId
    own: ModelInfo
    store: Store | None
    training: Training
    most_awaited: int

    def locate(self, address: str, key: str) -> None: ...

    def settles_for(self, record: str, progress: int) -> bool: ...


class Status(NamedTuple):
    """The values of `Peer`'s properties. shutdowns: how many signals its steps have handled."""

    round: int
    is_hub: bool
    members: tuple[str, ...]
    epsilon: float
    has_budget: bool
    progress: int
    global_step: int
    seed: int
    place: Place
    shutdowns: int
    restart: Restart


class Session:
    """Connects a loop, a member and their files. Making it joins or founds a team.

    Its methods do what those of `Peer` say.

    - stage: says which training this is, and where its folders are
    - access: how a peer of several ranks reads its model between steps
    - unit: of its privacy
    """

    def __init__(
        self,
        model: BorrowedModel,
        plan: Plan,
        given: Arguments,
        stage: SessionStage,
        access: ModelAccess | None = None,
    ):
        usual_timeout = TIMEOUT_OF_RANKS_S if given.are_ranks else TIMEOUT_S
        self._min_peers = min(_min_peers(given.min_peers), stage.most_awaited or sys.maxsize)
        if self._min_peers > 1:
            usual_timeout = GATHER_TIMEOUT_S
        usual_linger = LINGER_S if given.launch is None else LAUNCHED_LINGER_S
        if given.are_ranks:
            usual_linger = LINGER_OF_RANKS_S
        timeout = _seconds("timeout", given.timeout, usual_timeout)
        self._linger = _seconds("linger", given.linger, usual_linger)
        self.needs_samples = needs_samples(plan.config)
        self._accumulation = Accumulation(given.optimizer)
        self._model = model
        self.unit = plan.config.privacy.unit
        if given.spent is not None and self.unit == NONE:
            raise UsageError("spent", given.spent, "it needs privacy.unit = 'sample' or 'node'")
        access = access or ModelAccess(model, model.read)
        self._last_model: np.ndarray | None = None  # the mean of all ranks
        self._seed = secrets.randbits(SEED_BITS)
        self.has_had_signal = False
        self._process = os.getpid()
        self._launch = given.launch
        self._remembered: tuple[str, ...] = ()
        if self._launch is not None:
            self._launch.tell(HAS_PEER)
        with exiting_on_sigterm(), contextlib.ExitStack() as undo:
            self._set_up(plan, given, stage, timeout, undo)
            local = None
            if self.writer and plan.config.model.local:
                local = LocalCapture(model, self.writer)
            self._steps = LastSteps(self._loop, self._thread, access, self.unit, local)
            undo.pop_all()
        self.is_open = True
        self._thread.start()
        atexit.register(self.leave)
        if self._ranks is not None:
            self._ranks.before_finalize(self.leave)
        if given.launch is not None and given.timeout is None:  # the others may be between stages
            timeout = TEAM_TIMEOUT_S
        longest_s = max(timeout, FOUNDER_TIMEOUT_S) if self._transport.may_found else timeout
        try:
            with exiting_on_sigterm():
                has_joined = self._steps.join(longest_s)
            if not has_joined:
                raise UsageError("join", given.join, self._why_alone(timeout))
        except StagePassed as passed:
            self.give_up(passed)
            raise
        except BaseException:
            self.leave()
            raise
        self._remember_members()
        if not access.is_site:
            SHUTDOWN.add(self)

    def _set_up(
        self,
        plan: Plan,
        given: Arguments,
        stage: SessionStage,
        timeout: float,
        undo: contextlib.ExitStack,
    ) -> None:
        config = plan.config
        _check_wait(given.wait, plan)
        global_step = steps_in(given.global_step, "global_step")
        steps = global_step if given.progress is None else steps_in(given.progress)
        interval = interval_of("checkpoint_every", given.checkpoint_every, given.checkpoint)
        own = stage.own
        largest = largest_envelope(config.chosen.vector_size(own.layout.longest))
        key = None if given.are_ranks else open_key(given.key, (Role.TRAIN, Role.WATCH))
        watches = role_of(key) is Role.WATCH
        if watches:
            _check_watcher(given)
        fingerprint = "" if key is None else fingerprint_of(key)
        if given.launch is not None:  # an ended stage must not wait for a team that has gone
            stage.locate(given.launch.name, fingerprint)
            free_port(given.launch)
        self._ranks = _ranks(given, timeout) if given.are_ranks else None
        transport = self._ranks or _tcp_transport(given, plan, key, largest)
        self._transport = transport
        undo.callback(transport.close)
        transport.limit_queues(config.chosen.vector_size(own.layout.size))
        if given.launch is None:
            stage.locate(transport.address, fingerprint)
        store = stage.store
        log, spent = _paths(given, transport.address, store.first if store else None)
        self._folder = None
        self._revocations = None
        writer = None
        if store is not None:
            lease_s = LEASE_S if given.timeout is None else timeout
            self._folder = Folder(store.folder, key=fingerprint, lease_s=lease_s)
            undo.callback(self._folder.close)
            writer = CheckpointWriter(self._folder, interval)
            if isinstance(key, Keyring):
                self._revocations = SavedRevocations(
                    key, store.first, "checkpoint", store.firsts_beside
                )
                undo.callback(self._revocations.close)
        self.writer = writer
        beside = store.beside if store else ()
        start, self._restart = start_of(
            self._model, own, steps or 0, writer, beside, global_step, stage.training.id
        )
        if start.training.id == UNKNOWN:
            start = start._replace(training=stage.training)
        own = own._replace(
            is_counted=steps is not None or start.progress > 0 or stage.id.number > 0,
            found_after=round(WAITING_SHARE * timeout * TICKS_IN_S),
            min_peers=self._min_peers,
            gather_ticks=round(timeout * TICKS_IN_S),
        )
        if launch := given.launch:
            most_peers = functools.partial(launch.most_peers, _min_peers(given.min_peers))
            own = own._replace(most_peers=most_peers, has_first_ended=launch.has_first_ended)
        self._guard = None
        if self.unit != NONE and not watches:
            if spent is None and store is not None:
                spent = default_file(store, given.are_ranks)
            self._guard = Guard(config.privacy, self._model, config.learner.local_steps, spent)
        self._event_log = None if log is None else EventLog(log, transport.address)
        environment = real_environment(transport, writer, self._event_log)
        environment = environment._replace(settles_for=stage.settles_for)
        if store is not None:
            environment = environment._replace(results=store.served)
        self.shared = environment.shared
        environment.shared.waits = given.wait is True
        environment.shared.chooses_wait = given.wait is None
        environment.shared.position = self._restart.position
        member = (
            Watcher(plan, own, environment) if watches else Member(plan, own, start, environment)
        )
        self._member = member
        self._thread = MemberThread(member, transport)
        self.shared.board.wake = self._thread.wake
        self.shared.board.awaits_trainers = given.linger is None
        self._loop = self._new_loop(own.layout)

    def _new_loop(self, layout: Layout) -> Loop:
        member = self._member
        wake = self._thread.wake
        if isinstance(member, Watcher):
            return WatchingLoop(
                self._model, layout, member.shared, wake, lambda: member.progress.total
            )
        return Loop(self._model, layout, member.shared, wake, self._guard)

    def _why_alone(self, timeout: float) -> str:
        seeds = self._member.alerts.seed_states()
        return (
            f"expected a running peer, but none has sent its model within {timeout:g} s ({seeds}). "
            "Check addresses, key and firewalls, or raise `timeout`. The first peer has no `join`"
        )

    def make_private(self, optimizer: Any, loader: Any, loss_reduction: Any) -> tuple[Any, Any]:
        if self._guard is None:
            raise UsageError(
                "make_private needs a key with the role train; a watcher sends nothing"
            )
        return self._guard.make_private(optimizer, loader, loss_reduction)

    def step(self, samples: Any) -> None:
        total = self._accumulation.add(count_of(samples, self.needs_samples))
        if total is not None:
            self._steps.step(count_of(total, self.needs_samples))
            self._remember_members()

    def _remember_members(self) -> None:
        """So a launched peer finds its team again, even if the first machine has gone."""
        if self._launch is not None and (members := self._member.members) != self._remembered:
            self._remembered = members
            own = self._transport.address
            self._launch.remember([*filter(is_reachable, (own, *members))])

    @property
    def shutdowns(self) -> int:
        return self._steps.shutdowns

    def shut_down(self, ends: bool) -> None:
        """Deliver and save the last steps after a signal. ends: the process will not go on."""
        self.has_had_signal = True
        try:
            self._steps.shut_down()
        finally:
            if ends or not self.is_open:
                self._stop()

    # What the user asks for.

    def note_position(self, position: str) -> None:
        self._member.shared.position = position

    def record(self, figures: Mapping[bytes, float]) -> None:
        if self._event_log:
            self._event_log.record(figures, self._member.shared.steps)

    @property
    def _runner(self) -> Runner:
        assert self._member.runner is not None
        return self._member.runner

    @property
    def place(self) -> Place:
        return self._member.shared.place

    @property
    def global_step(self) -> int:
        return self._loop.global_step

    @property
    def status(self) -> Status:
        return Status(
            round=self._runner.round,
            is_hub=self._runner.is_hub,
            members=self._member.members,
            epsilon=self._guard.budget.epsilon if self._guard else math.inf,
            has_budget=self._guard is None or self._guard.budget.left > 0,
            progress=self._loop.progress,
            global_step=self._loop.global_step,
            seed=self._seed,
            place=self.place,
            shutdowns=self.shutdowns,
            restart=self._restart,
        )

    def team_status(self) -> TeamStatus:
        present = self._member.progress.present
        accesses = self._member.access_log.summaries()
        address = self._transport.address
        figures = self.status.progress, self._runner.round, present, accesses
        return status_of(address, *figures, stage=self._member.replica.stage.number)

    @property
    def common(self) -> np.ndarray:
        """The values of the last average."""
        last = self._last_model
        return np.concatenate(self._runner.model) if last is None else last

    def global_model(self) -> Any:
        return self._model.copy_with(self.common)

    # For its Stage.

    @property
    def is_founder(self) -> bool:
        return self._member.replica.is_founder

    def announce_change(self, step: int) -> None:
        """Tell the team that the stage ends at a step, and that the training goes on."""
        self._steps.accept()
        self.shared.note_change(step)

    def last_snapshot(self) -> Snapshot:
        """The state with which it has closed."""
        return self._member.replica.snapshot(is_last=True)

    def give_up(self, passed: StagePassed) -> None:
        """Leave a stage that the team has left."""
        passed.epsilon = self._guard.budget.epsilon if self._guard else None
        self._steps.give_up()
        self.leave()

    @property
    def _ends_with_any_weights(self) -> bool:
        """Whether weights that the loop has loaded last, such as its best ones, are the result.

        A peer that is alone has no rounds, so a repeated script would get a much older model.
        """
        is_alone = self._launch is not None and len(self._member.members) <= 1
        return is_alone and self.unit == NONE and not self.has_had_signal

    def close(self) -> None:
        if not self.is_open:
            return
        ranks = self._ranks
        try:
            self._model.after_step()
            if self._ends_with_any_weights:
                self._steps.accept()
            is_trained = self._steps.finish(self._linger, min(self._linger, SYNC_REQUEST_TIMEOUT_S))
            if missing := self._loop.take_last() if is_trained else self._loop.await_end():
                LOG.warning("this peer's model may not be the team's last one: %s", missing)
            if ranks is not None:
                ranks.result = self._loop.release() if is_trained else self.common
        finally:
            self.leave()
        if ranks is not None and ranks.result is not None:
            self._last_model = ranks.result
            if is_trained:
                self._model.load(ranks.result, exactly=True)
        if not is_trained:
            LOG.warning(
                "this peer's model is not the team's last one: it keeps the weights that it was "
                "given after the last peer.step(). Close the peer before you load others"
            )

    def leave(self) -> None:
        if not self.is_open or os.getpid() != self._process:
            return
        with SHUTDOWN.children.ignored():
            try:
                self._steps.break_off()
            finally:
                self._release()

    def _release(self) -> None:
        if not self.is_open:  # the user's handler has closed the peer
            return
        atexit.unregister(self.leave)
        self.is_open = False
        with contextlib.ExitStack() as undo:
            for part in self._guard, self._folder, self._revocations, self._model:
                if part is not None:
                    undo.callback(part.close)
            undo.callback(SHUTDOWN.remove, self)
            undo.callback(self._stop)  # a handler may raise during the first wait for the disk
            self._stop()

    def _stop(self) -> None:
        """Say goodbye, and finish the files. Any thread may call this, also again."""
        self._thread.stop()
        if self._event_log:
            self._event_log.close()


def _seconds(name: str, value: Any, usual: float) -> float:
    if value is None:
        return usual
    if type(value) not in (int, float) or not 0 <= value <= LONGEST_WAIT_S:
        raise UsageError(name, value, f"expected seconds, from 0 to {LONGEST_WAIT_S}")
    return value


def _min_peers(value: Any) -> int:
    return 1 if value is None else count_in("min_peers", value, "a number of peers", least=1)


def _check_wait(wait: Any, plan: Plan) -> None:
    if not isinstance(wait, bool | None):
        raise UsageError("wait", wait, "expected True, False or None")
    if wait:
        require_streamed(plan, "in a Peer with `wait=True`")


def _check_watcher(given: Arguments) -> None:
    for argument in ("listen", "checkpoint"):
        if (value := getattr(given, argument)) is not None:
            why = "expected None, since a key with the role watch only downloads through `join`"
            raise UsageError(argument, value, why)


def _paths(given: Arguments, address: str, checkpoint: Path | None) -> list[Path | None]:
    """The paths of `log` and `spent`."""
    if given.launch is not None:
        address = given.launch.name
    elif not is_reachable(address) and "{peer}" in str(given.spent):
        why = "expected a name without {peer}, since a peer without `listen` has no lasting address"
        raise UsageError("spent", given.spent, why)
    paths = {"checkpoint": checkpoint}
    for argument in ("log", "spent"):
        value = getattr(given, argument)
        path = None if value is None else path_for(value, address, given.are_ranks, argument)
        for other, taken in paths.items():
            if path is not None and path == taken:
                raise UsageError(argument, value, f"expected another file than `{other}`")
        paths[argument] = path
    return [paths["log"], paths["spent"]]


def _ranks(given: Arguments, timeout_s: float) -> MpiTransport:
    if launchers.given_rank() is None or launchers.is_started_by_hand():
        why = "expected HOST:PORT at which other peers reach this one, or else `join`"
        raise UsageError(
            "listen",
            None,
            f"{why}, unless `healmpi launch`, mpirun or srun --mpi=... starts the script",
        )
    if given.advertise is not None:
        raise UsageError("advertise", given.advertise, "expected it only together with `listen`")
    _, launched = launchers.launched_size() or ("", 1)
    return MpiTransport(launched, timeout_s)


def _tcp_transport(
    given: Arguments, plan: Plan, key: Key | None, largest: int
) -> BlockingTransport:
    def open_transport(listen: Any, join: Any, advertise: Any) -> TcpTransport:
        return TcpTransport(listen, join, key, largest, advertise)

    if given.launch is not None and given.launch.place:
        transport = transport_of(given.launch, open_transport, given.timeout)
    else:
        transport = open_transport(given.listen, given.join, given.advertise)
    with contextlib.ExitStack() as undo:
        undo.callback(transport.close)
        if not is_reachable(transport.address) and role_of(key) is Role.TRAIN:
            require_streamed(plan, "in a Peer without `listen`")
        undo.pop_all()
    return transport
