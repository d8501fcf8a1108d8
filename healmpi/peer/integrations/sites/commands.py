"""The commands by which the first rank of a site reads and loads the model of all ranks.

All ranks make the same calls of their Peer. In each call the first rank does the work, with a
SiteModel in the place of its BorrowedModel. The others carry out its commands, until DONE or
FAILED. A command is one broadcast of a few numbers, which data may follow.

Only the user's thread sends commands, except for HEARTBEAT. The background thread never does.
"""

from __future__ import annotations

import contextlib
import enum
import json
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from torch import nn

from healmpi.peer.integrations.sites.heartbeats import Heartbeats
from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.peer.integrations.sites.replicas import Replicas
from healmpi.peer.protocol.schema import SchemaMismatch
from healmpi.peer.shared_state import OptimizerKind, Tuning
from healmpi.peer.training.model.local_layers import LocalState
from healmpi.peer.training.model.vector.plain_names import PlainNames
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.integrations.sites.shards import Shards

CALLS = ("Peer(...)", "step()", "steps()", "global_model()", "close()")


class Kind(enum.IntEnum):
    DONE = 1
    FAILED = 2
    HEARTBEAT = 3
    READ = 4
    LOAD = 5
    LOAD_CARRIED = 6
    TUNE = 7
    CORRECT = 8
    READ_LOCAL = 9
    LOAD_LOCAL = 10


class Command(NamedTuple):
    """What the other ranks shall do.

    - call: where in CALLS the first rank is
    - has_stepped: it has called `after_step` since its last command
    - start, stop: the span of READ, LOAD and CORRECT
    - has_result: DONE is followed by a result, which differs from the previous one
    """

    kind: int
    call: int = 0
    has_stepped: int = False
    start: int = 0
    stop: int = 0
    exactly: int = False
    has_result: int = False


class CommandChannel:
    """Sends commands on the first rank, and carries them out on the others.

    - parallel: the replicated or sharded model, as soon as the ranks have agreed on it
    - has_stepped: the next command tells the other ranks to call `after_step`
    - has_lost_rank: a command has not reached all ranks, so the first has not begun its part
    """

    def __init__(self, ranks: Ranks):
        self.ranks = ranks
        self.parallel: Replicas | Shards | None = None
        self.has_stepped = False
        self.has_lost_rank = False
        self._heartbeats = Heartbeats()
        self._call = 0
        self._result = b"null"
        self._lock = threading.Lock()  # no HEARTBEAT may come between a command and its data
        self._is_in_command = False  # the others are not waiting for a command

    def together(self, call: str, work: Callable[[], Any], may_wait: bool = False) -> Any:
        """Run `work` on the first rank. All ranks get its result, through JSON, or its error."""
        self._call = CALLS.index(call)
        if self.ranks.is_first:
            self._lead(work, may_wait)
        else:
            self._follow()
        return json.loads(self._result)

    # The first rank.

    def _lead(self, work: Callable[[], Any], may_wait: bool) -> None:
        self._is_in_command = False
        try:
            heartbeats = self._heartbeats.sending(self._send_heartbeat)
            with heartbeats if may_wait else contextlib.nullcontext():
                result = json.dumps(work()).encode()
        except Exception as error:
            # Within a command, a rank has died, or all have met the same error.
            if not self._is_in_command:
                with self.command(Command(Kind.FAILED)):
                    self.ranks.broadcast_bytes(_report_of(error))
            raise
        has_result = result != self._result
        with self.command(Command(Kind.DONE, has_result=has_result)):
            if has_result:
                self._result = self.ranks.broadcast_bytes(result)

    @contextlib.contextmanager
    def command(self, command: Command) -> Iterator[None]:
        """Broadcast a command. Inside, the first rank does its own part of it."""
        with self._lock:
            if self._is_in_command:
                raise RuntimeError("a rank of process_group has ended, or does not answer")
            self._is_in_command = True
            if command.kind != Kind.HEARTBEAT:
                command = command._replace(has_stepped=self.has_stepped)
                self.has_stepped = False
            try:
                self.ranks.broadcast(np.array(command._replace(call=self._call), np.int64))
            except RuntimeError:
                self.has_lost_rank = True
                raise
            yield
            self._is_in_command = False

    def _send_heartbeat(self) -> None:
        self.ranks.select_device()
        with self.command(Command(Kind.HEARTBEAT)):
            pass

    # The other ranks.

    def _follow(self) -> None:
        while (command := self._next_command()).kind != Kind.DONE:
            if command.kind == Kind.FAILED:
                raise _error_of(self.ranks.broadcast_bytes(b""))
            if command.kind != Kind.HEARTBEAT:
                self._carry_out(command)
        if command.has_result:
            self._result = self.ranks.broadcast_bytes(b"")

    def _next_command(self) -> Command:
        numbers = np.zeros(len(Command._fields), np.int64)
        self.ranks.broadcast(numbers)
        command = Command(*numbers.tolist())
        if command.call != self._call:
            theirs = CALLS[command.call] if command.call in range(len(CALLS)) else "something else"
            raise UsageError(
                f"rank {self.ranks.rank} of process_group has called {CALLS[self._call]}, and "
                f"rank 0 {theirs}; all ranks must make the same calls of their Peer"
            )
        if command.has_stepped:
            assert self.parallel is not None
            self.parallel.after_step()
        return command

    def _carry_out(self, command: Command) -> None:
        parallel = self.parallel
        assert parallel is not None
        span = command.start, command.stop
        if command.kind == Kind.READ:
            assert not isinstance(parallel, Replicas)
            parallel.read(span)
        elif command.kind == Kind.LOAD:
            parallel.load(None, span, bool(command.exactly))
        elif command.kind == Kind.TUNE:
            numbers = np.empty(len(Tuning._fields))
            self.ranks.broadcast(numbers)
            factor, momentum, *flags = numbers.tolist()
            parallel.own.adjuster.tune(Tuning(factor, momentum, *map(bool, flags)))
        elif command.kind == Kind.CORRECT:
            correction = np.empty(command.stop - command.start, np.float32)
            self.ranks.broadcast(correction)
            parallel.own.adjuster.set_correction(command.start, correction)
        elif command.kind == Kind.READ_LOCAL:
            parallel.local_state()
        elif command.kind == Kind.LOAD_LOCAL:
            _load_local(parallel, self.ranks.broadcast_bytes(b""))
        else:
            _load_carried(parallel, self.ranks.broadcast_bytes(b""))


class SiteModel:
    """A site's whole model on its first rank, with the interface of a BorrowedModel."""

    def __init__(self, parallel: Replicas | Shards, commands: CommandChannel):
        self._parallel = parallel
        self._commands = commands
        self.module: nn.Module = parallel.module
        self.is_sharded = not isinstance(parallel, Replicas)
        self.size = parallel.size
        self.buffers = parallel.buffers
        self.places = parallel.places
        self.most_carried = parallel.most_carried
        self.description = parallel.description
        self.frozen_digests = parallel.frozen_digests
        self.carried = parallel.carried
        self.carried_digests = parallel.carried_digests
        self.captured = parallel.own.captured
        self.needs_pause = parallel.own.needs_pause
        self.wants_pause = parallel.wants_pause
        self.await_devices = parallel.own.await_devices
        self.close = parallel.close
        self.adjuster = _SiteAdjuster(parallel, commands)

    def names(self, needed: Iterable[str] | None = None) -> PlainNames:
        parallel = self._parallel
        if isinstance(parallel, Replicas):
            return parallel.own.names(needed)
        return PlainNames(self.module)

    def after_step(self) -> None:
        self._parallel.after_step()
        self._commands.has_stepped = True

    def read(self, span: tuple[int, int] | None = None) -> np.ndarray:
        if isinstance(self._parallel, Replicas):
            return self._parallel.own.read(span)
        start, stop = span or (0, self.size)
        with self._commands.command(Command(Kind.READ, start=start, stop=stop)):
            vector = self._parallel.read((start, stop))
        assert vector is not None
        return vector

    def load(self, vector: np.ndarray, exactly: bool = False, start: int = 0) -> np.ndarray:
        stop = start + len(vector)
        with self._commands.command(Command(Kind.LOAD, start=start, stop=stop, exactly=exactly)):
            stored = self._parallel.load(vector, (start, stop), exactly)
        return self.read((start, stop)) if stored is None else stored

    def is_bfloat16(self, span: tuple[int, int]) -> bool:
        """Never, since its ranks exchange float32."""
        return False

    def rebase(self, base: np.ndarray, offer: np.ndarray, start: int) -> bool:
        """Always declines: the other ranks would need two vectors, and `load` sends only one."""
        return False

    def load_carried(self, data: bytes) -> None:
        with self._commands.command(Command(Kind.LOAD_CARRIED)):
            _load_carried(self._parallel, self._commands.ranks.broadcast_bytes(data))

    def local_state(self) -> LocalState:
        if not self.is_sharded:
            return self._parallel.local_state()
        with self._commands.command(Command(Kind.READ_LOCAL)):
            return self._parallel.local_state()

    def load_local(self, state: LocalState) -> None:
        with self._commands.command(Command(Kind.LOAD_LOCAL)):
            data = self._commands.ranks.broadcast_bytes(state.as_bytes())
            error = _load_local(self._parallel, data)
        if error is not None:
            raise error


class _SiteAdjuster:
    """Adjusts the optimizers of all ranks in the same step, with the interface of a StepAdjuster."""

    def __init__(self, parallel: Replicas | Shards, commands: CommandChannel):
        self._own = parallel.own.adjuster
        self._commands = commands
        self._is_whole = isinstance(parallel, Replicas)
        self.take_gradient = self._own.take_gradient
        self.unreached = self._own.unreached

    @property
    def rate(self) -> float:
        return self._own.rate

    @property
    def kind(self) -> OptimizerKind:
        return self._own.kind if self._is_whole else self._own.kind._replace(has_gradients=False)

    def tune(self, tuning: Tuning) -> None:
        with self._commands.command(Command(Kind.TUNE)):
            self._commands.ranks.broadcast(np.array(tuning, float))
            self._own.tune(tuning)

    def set_correction(self, start: int, correction: np.ndarray) -> None:
        command = Command(Kind.CORRECT, start=start, stop=start + len(correction))
        with self._commands.command(command):
            self._commands.ranks.broadcast(correction)
            self._own.set_correction(start, correction)


def _load_carried(parallel: Replicas | Shards, data: bytes) -> None:
    with contextlib.suppress(ValueError):  # the sender is faulty, and no rank has taken anything
        parallel.load_carried(data)


def _load_local(parallel: Replicas | Shards, data: bytes) -> ValueError | None:
    """The error is returned, since the first rank can report it only after the command."""
    try:
        parallel.load_local(LocalState.from_bytes(data))
    except ValueError as error:
        return error
    return None


def _report_of(error: Exception) -> bytes:
    report = {"is_usage": isinstance(error, UsageError), "kind": type(error).__name__}
    if isinstance(error, SchemaMismatch):
        report["descriptions"] = [error.ours, error.theirs]
    return json.dumps(report | {"text": str(error)}).encode()


def _error_of(data: bytes) -> Exception:
    report = json.loads(data)
    if "descriptions" in report:
        return SchemaMismatch(report["text"]).between(*report["descriptions"])
    if report["is_usage"]:
        return UsageError(report["text"])
    return RuntimeError(f"rank 0 of process_group has failed: {report['kind']}: {report['text']}")
