"""`Peer`: HEAL around the user's own training loop."""

from __future__ import annotations

import atexit
import logging
import math
import numbers
import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.api import inputs
from healmpi.api.call import File
from healmpi.learning.borrowed import BorrowedModel
from healmpi.learning.privacy.options import NONE, SAMPLE
from healmpi.peer.diary import Diary, figures_of, path_for
from healmpi.peer.download import PIECE
from healmpi.peer.envelope import LONGEST_HEAD
from healmpi.peer.guard import Guard
from healmpi.peer.layout import Layout
from healmpi.peer.loop import Loop
from healmpi.peer.member import Belongings, Member
from healmpi.peer.options import described, plan_of
from healmpi.peer.post import Post, TcpPost
from healmpi.peer.rank_post import RankPost
from healmpi.peer.runner import Runner
from healmpi.plugins.finding import path_of
from healmpi.runs import launchers
from healmpi.settings import UsageError
from healmpi.transport.tcp.links import State

if TYPE_CHECKING:
    from torch import nn
    from torch.optim import Optimizer
    from torch.utils.data import DataLoader

LOG = logging.getLogger("healmpi.peer")

LARGEST_FRAGMENT = 2**31 - 1

MOST_SAMPLES = 2**22
"""In a step. The sum over the peers is sent as a number of 31 bits."""

LONGEST_WAIT_S = 10**6

WAITS_S, WAITS_OF_RANKS_S = (60, 10), (600, LONGEST_WAIT_S)
"""The defaults of `timeout` and `linger`. A launcher ends all ranks if one dies, so they can wait."""

FOUNDER_S = 60.0
"""Longest wait of a peer that founds a team unless another one answers."""


class Peer:
    """Averages a model that you train yourself with the models of other peers.

    It returns when it has loaded the team's model into `model`, or has founded a team.

    - model: its trainable parameters and floating-point buffers are averaged, except those that
      the option `model.local` names
    - listen: "HOST:PORT" at which other peers reach this one. Without it the peers are the ranks
      of mpirun or srun, which need neither `join` nor `key`
    - join: addresses of peers, of which one must be running. The first peer has none
    - key: the file that `healmpi key` has written; all peers have the same
    - options: healmpi's options, or a TOML file with them; all peers have the same
    - timeout: longest wait for the next piece of the team's model, in seconds: 60, or 600 among ranks
    - linger: longest wait in `close` for the other peers to finish, in seconds: 10. Ranks wait
      until all have finished. Unless it is 0, steps that are under way get further time
    - log: an HDF5 file to write or continue. `{peer}` in its name stands for this peer's address
    - spent: with `privacy`, a small file that keeps `epsilon` over restarts; also with `{peer}`

    Raises UsageError, also if the team has another model or other options.
    """

    def __init__(
        self,
        model: nn.Module,
        *,
        listen: str | None = None,
        join: Sequence[str] | str | None = None,
        key: File | None = None,
        options: Mapping[str, Any] | File | None = None,
        timeout: float | None = None,
        linger: float | None = None,
        log: File | None = None,
        spent: File | None = None,
    ):
        usual = WAITS_OF_RANKS_S if listen is None else WAITS_S
        timeout = usual[0] if timeout is None else timeout
        linger = usual[1] if linger is None else linger
        for name, value in (("timeout", timeout), ("linger", linger)):
            if type(value) not in (int, float) or not 0 <= value <= LONGEST_WAIT_S:
                raise UsageError(name, value, f"expected seconds, from 0 to {LONGEST_WAIT_S}")
        with inputs.Objects({}).offering() as offering:
            plan = plan_of(*inputs.read(options, offering))
        config = plan.config
        self._needs_samples = config.rule.weighting == BY_SAMPLES
        self._model, self._linger = BorrowedModel(model, config.model.local), linger
        self._unit = config.privacy.unit
        if spent is not None and self._unit == NONE:
            raise UsageError("spent", spent, "it needs privacy.unit = 'sample' or 'node'")
        count = None if plan.has_fragments else 1
        layout = Layout.of(self._model.size, self._model.buffers, self._model.places, count)
        if layout.longest > LARGEST_FRAGMENT:
            why = f"it has {layout.size} trained values, and the limit is {LARGEST_FRAGMENT}"
            raise UsageError("model", type(model).__name__, f"{why} with these options")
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
            self._guard = None if self._unit == NONE else Guard(*private)
            self._diary = None if path is None else Diary(path, post.address)
        except BaseException:
            post.close()
            raise
        self._member = Member(plan, own, post, self._diary)
        self._loop = Loop(self._model, layout, self._member.desk, self._member.wake, self._guard)
        self._process = os.getpid()
        self._is_open = True
        self._last_model: np.ndarray | None = None  # the mean of all ranks
        self._member.start()
        atexit.register(self._leave)
        if self._ranks is not None:
            self._ranks.before_finalize(self._leave)
        try:
            if not self._loop.join(max(timeout, FOUNDER_S) if post.may_found else timeout):
                raise UsageError("join", join, self._why_alone(timeout))
        except BaseException:
            self._leave()
            raise

    def _belongings(self, layout: Layout, options: dict[str, str]) -> Belongings:
        model = self._model
        values = [model.read(span) for span in layout.fragments]
        own = Belongings(layout, options | model.description(), values, model.most_carried)
        if self._unit == NONE:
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

    def make_private(
        self, optimizer: Optimizer, loader: DataLoader[Any], *, loss_reduction: str = "mean"
    ) -> tuple[Optimizer, DataLoader[Any]]:
        """With `privacy.unit = "sample"`: the optimizer and the loader that your loop must use.

        Batches then have random sizes, and each step clips the gradient of each sample and adds
        noise. loss_reduction: "mean" or "sum", as your loss treats a batch. Raises UsageError.
        """
        if not self._is_open:
            raise UsageError("this Peer is closed; make a new one to join again")
        if self._guard is None or self._unit != SAMPLE:
            raise UsageError("privacy.unit", self._unit, "expected 'sample' for make_private")
        return self._guard.make_private(optimizer, loader, loss_reduction)

    @property
    def epsilon(self) -> float:
        """What this peer has spent at `privacy.delta`, with the lives that `spent` remembers.

        It is infinite without `privacy`.
        """
        return self._guard.budget.epsilon if self._guard else math.inf

    @property
    def has_budget(self) -> bool:
        """Whether `privacy.epsilon` allows another step. Without that option it is always true."""
        return self._guard is None or self._guard.budget.left > 0

    def step(self, samples: int | None = None) -> None:
        """Call this after each step of your optimizer. It does not wait for the network.

        When a round begins, it sends what the steps have changed. When an average has arrived, it
        changes the parameters in place, and keeps what they have learnt in the meantime.
        With `privacy`, it raises UsageError for a step that the guarantee does not cover.

        - samples: how many the step has used; needed with `rule.weighting = "samples"`
        """
        if not self._is_open:
            raise UsageError("this Peer is closed; make a new one to join again")
        self._loop.step(self._count_of(samples))

    def _count_of(self, samples: Any) -> int:
        if samples is None and not self._needs_samples:
            return 0
        count = samples.item() if getattr(samples, "shape", None) == () else samples
        is_whole = isinstance(count, numbers.Integral) and not isinstance(count, bool)
        if not (is_whole and 0 <= count <= MOST_SAMPLES):
            allowed = f"expected the number of samples in this step, from 0 to {MOST_SAMPLES}"
            raise UsageError("samples", samples, f"{allowed}, as in `peer.step(samples=len(x))`")
        return int(count)

    def record(self, /, **figures: Any) -> None:
        """Add numbers, or tensors without dimensions, to the log: `peer.record(loss=loss)`.

        It does not wait for the disk. Without a log, it only checks them. Raises UsageError.
        """
        if not self._is_open:
            raise UsageError("this Peer is closed, and so is its log; call `record` before that")
        found = figures_of(figures)
        if self._diary:
            self._diary.record(found, self._member.desk.steps)

    @property
    def _runner(self) -> Runner:
        assert self._member.runner is not None
        return self._member.runner

    @property
    def round(self) -> int:
        """The number of rounds in which the team has averaged. A peer that is alone adds none."""
        return self._runner.round

    @property
    def is_hub(self) -> bool:
        """Whether this peer is a hub at present."""
        return self._is_open and self._runner.is_hub

    @property
    def members(self) -> tuple[str, ...]:
        """The addresses of this peer and of the live ones to which it is connected."""
        return self._member.members

    def global_model(self) -> nn.Module:
        """A copy of the model with the values of the last average. It shares frozen parameters.

        The tensors of `model.local` have this peer's own values.
        """
        last = self._last_model
        return self._model.copy_with(np.concatenate(self._runner.common) if last is None else last)

    def close(self) -> None:
        """Leave the team. `with` does this at its end, and leaves at once after an exception.

        The peer first waits for the others to finish too, for at most `linger` seconds, and then
        for the last average. So they end with the same model. Otherwise it logs a warning that says
        what is missing.
        """
        ranks = self._ranks if self._is_open else None
        try:
            if self._is_open:
                self._loop.hand_over_last(self._linger)
                if missing := self._loop.take_last():
                    LOG.warning("this peer's model may not be the team's last one: %s", missing)
            if ranks is not None:
                ranks.result = self._loop.release()
        finally:
            self._leave()
        if ranks is not None and ranks.result is not None:
            self._last_model = ranks.result
            self._model.load(ranks.result, exactly=True)

    def _leave(self) -> None:
        atexit.unregister(self._leave)
        if self._is_open and os.getpid() == self._process:
            self._is_open = False
            self._member.stop()
            self._model.close()
            if self._diary:
                self._diary.close()
            if self._guard:
                self._guard.close()

    def __deepcopy__(self, _: object) -> Peer:
        return self  # the module that `global_model` copies may refer to its peer

    def __enter__(self) -> Peer:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close() if kind is None else self._leave()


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
