"""The trainings of one callback: the peer of each, and the position at which it begins.

A further training of the same model is a new *phase* of the same team, and has all its steps. A new
model is a new *trial*, with its own team and checkpoints.
"""

from __future__ import annotations

import logging
import math
import socket
from collections.abc import Mapping, Sequence
from typing import Any

from torch import nn

from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.peer.integrations.trainers.new_model import ModelHistory
from healmpi.peer.integrations.trainers.position import (
    NO_SEED,
    Epochs,
    Position,
    warn_of_lost_position,
)
from healmpi.peer.integrations.trainers.reseeding import reseed
from healmpi.peer.integrations.trainers.schedule import GLOBAL_STEP
from healmpi.peer.peer import Peer
from healmpi.peer.training.model.optimizers.optimizers import unwrapped
from healmpi.settings import plural

LOG = logging.getLogger("healmpi.peer")

_LAST_MODELS: dict[str, ModelHistory] = {}
"""What this process has trained to an end, by the arguments that name the team."""


class Trainings:
    """All ranks of a site make the same calls.

    - count: that of the callback
    - position: the site's, in the present or last training
    - replaces_new_model: the user's model is new, but belongs to no new trial
    """

    peer: Peer
    _model: nn.Module

    def __init__(self, count: str) -> None:
        self.follows_fastest = count == GLOBAL_STEP
        self.position = Position()
        self.replaces_new_model = False
        self._arguments: Mapping[str, Any] = {}
        self._ranks: Ranks | None = None
        self._history: ModelHistory | None = None
        self._next_start: int | None = None  # of the next phase, once a training has ended

    @property
    def team_step(self) -> int:
        """The team's steps in this training."""
        steps = self.peer.global_step if self.follows_fastest else self.peer.progress
        return steps - self.position.phase_start

    def counts_at(self, saved: Position, steps: int) -> dict[str, int]:
        """The arguments of Peer for a trainer's checkpoint with so many steps in its training."""
        reached = saved.phase_start + steps
        if self.follows_fastest:
            global_step = max(saved.global_step, reached)
            return {"progress": max(saved.progress, global_step), "global_step": global_step}
        progress = max(saved.progress, reached)
        return {"progress": progress, "global_step": saved.global_step or progress}

    def join(
        self,
        model: nn.Module,
        defaults: Mapping[str, Any],
        given: Mapping[str, Any],
        resumed: Position | None,
    ) -> Peer:
        """Make the peer of a training.

        - defaults, given: its arguments from the trainer and from the user
        - resumed: the position that the trainer has restored
        """
        counts = "progress", "global_step"
        if any(name in given for name in counts):  # the two belong together
            defaults = {name: value for name, value in defaults.items() if name not in counts}
        arguments = {**defaults, **given}
        group = arguments["process_group"]
        self._ranks = None if group is None else Ranks(group, model)
        has_own_trial = arguments.get("trial") != self._arguments.get("trial")
        self._arguments = arguments
        self.replaces_new_model = False
        if has_own_trial:
            self._begin_trial(0)
        if resumed is None:
            self._begin_anew(model)
        else:
            self.position = resumed
        self._history = self._history or ModelHistory(model)
        self._model = model
        self._next_start = None

        self.peer = Peer(model, **{"trial": self.position.trial, **arguments})
        if self.team_step < 0:  # the team of the earlier phases is gone
            self.position = self.position._replace(phase_start=0)
        self.replaces_new_model &= self.peer.progress > 0
        return self.peer

    def may_go_on(self, model: nn.Module, optimizer: Any) -> bool:
        """Whether the open peer fits a training that begins again after an exception."""
        earlier = self._arguments.get("optimizer")
        if model is not self._model or earlier is None or not self.peer._is_open:
            return False
        return unwrapped(earlier)[-1] in unwrapped(optimizer)

    def begin_again_with_peer(self, resumed: Position | None) -> None:
        """In place of `join`. `restore` finds the position in the peer."""
        last = self.position
        self.position = resumed or Position(last.trial, last.phase, last.phase_start)
        self.replaces_new_model = False

    def _begin_anew(self, model: nn.Module) -> None:
        """Choose the trial and the phase. After an exception, both stay."""
        last = self.position
        if self._history is not None and self._next_start is None:
            self._history.note_end(self._model)
        history = self._history or _LAST_MODELS.get(self._team_name)
        is_new, *_ = self._exchange(history is not None and history.is_new(model))
        if is_new and self._next_start is not None and "trial" not in self._arguments:
            self._begin_trial(last.trial + 1)
            return
        self.replaces_new_model = is_new
        if self._next_start is None:
            self.position = Position(last.trial, last.phase, last.phase_start)
        else:
            self.position = Position(last.trial, last.phase + 1, self._next_start)

    def _begin_trial(self, trial: int) -> None:
        self.position = Position(trial)
        self._history = None
        self._next_start = None

    def warn_of_replaced_model(self) -> None:
        if self.replaces_new_model:
            LOG.warning(
                "your new model is replaced by that of an earlier training, which has %d steps. "
                "If this is a new trial or fold, give PeerCallback trial=NUMBER",
                self.peer.progress,
            )

    def end(self, steps: int) -> None:
        """Note that the training has ended without an exception, after so many of the team's steps."""
        assert self._history is not None
        self._history.note_end(self._model)
        _LAST_MODELS[self._team_name] = self._history
        self._next_start = self.position.phase_start + steps

    @property
    def _team_name(self) -> str:
        names = "key", "checkpoint", "join", "trial"
        return repr([self._arguments.get(name) for name in names])

    @property
    def _site(self) -> str:
        name, *_ = self._exchange(str(self._arguments.get("listen") or socket.gethostname()))
        return name

    def _exchange(self, value: Any) -> list[Any]:
        return [value] if self._ranks is None else self._ranks.exchange(value)

    # The position.

    def restore(self, epochs: Epochs) -> None:
        """Go on from the position in `checkpoint`, unless the trainer's is further."""
        own = self.position
        saved = Position.parse(self.peer.position)
        if saved is None:
            if not own.steps:
                self._begin_without_position(epochs)
        elif saved.phase == own.phase and saved.reach >= own.reach:
            self.position = saved._replace(site=self._site)
        elif saved.phase > own.phase and epochs.limit is not None:
            self.position = own.at(own.steps, epoch=epochs.limit)
        reached = self.position
        if epochs.limit is not None and (reached.epoch, reached.batches) > (epochs.limit, 0):
            last_step = min(reached.steps, epochs.limit * epochs.steps)
            self.position = reached.at(int(last_step), epochs.limit)

    def _begin_without_position(self, epochs: Epochs) -> None:
        restart = self.peer._restart
        given, *_ = self._exchange(int(self._arguments.get("progress") or 0))
        steps = max(restart.steps_without_position, given) - self.position.phase_start
        if steps > 0 and epochs.limit is not None and math.isfinite(epochs.batches):
            self.position = self.position.after(steps, epochs)
            effect = f"it goes on as if it had made all {steps} steps itself"
            warn_of_lost_position("its checkpoint has none", effect)
        elif not epochs.is_shuffled or epochs.limit is not None:
            self._warn_of_beginning("it has no `checkpoint` of its own with a position")

    def begin_again(self, epochs: Epochs, cause: str) -> None:
        """In place of `restore`, for a trainer that makes all its steps again: say what that means."""
        has_restarted = self.peer.position or self.peer._restart.steps_without_position
        if has_restarted and self.team_step > 0 and not self.position.steps:
            LOG.warning(
                "this site goes on from a model with %d steps, but begins its schedule and its "
                "data again, since %s",
                self.team_step,
                cause,
            )
        elif not epochs.is_shuffled:
            self._warn_of_beginning(cause)

    def _warn_of_beginning(self, cause: str) -> None:
        if self.team_step > 0 and not self.position.steps and self._may_have_returned():
            LOG.warning(
                "the team has made %d steps, but this site reads its data from the beginning, "
                "since %s. If it has trained before, it repeats those samples",
                self.team_step,
                cause,
            )

    def _may_have_returned(self) -> bool:
        """Whether the team has steps of a peer that has left. Only the first rank knows that."""
        if self._ranks is not None and not self._ranks.is_first:
            return False
        members = self.peer.status()["members"]
        progress = max((member["progress"] for member in members), default=0)
        return progress > sum(member["steps"] for member in members)

    def begin_epoch(self, epoch: int, epochs: Epochs, loaders: Sequence[Any], sizes: str) -> int:
        """Seed an epoch, and return how many of its batches the site has had before a restart.

        - sizes: of its batches, in words
        """
        ranks = 1 if self._ranks is None else self._ranks.count
        batching, *_ = self._exchange(
            f"{epochs.batches} batches of {sizes} on {plural(ranks, 'rank')}"
        )
        site = self._site
        before = self.position
        batches = _batches_to_skip(before, epochs, batching, site) if before.epoch == epoch else 0
        seed = before.seed if batches and before.seed != NO_SEED else self.peer.seed
        self.position = before._replace(
            epoch=epoch, batches=batches, seed=seed, batching=batching, site=site
        )
        reseed(loaders, (seed, epoch), self._exchange, ranks)
        return batches

    def step(self, samples: int | None, steps: int, batches: int, ends_epoch: bool) -> None:
        """Make the peer's step. steps, batches: as in the Position after it."""
        position = self.position._replace(steps=steps, batches=batches)
        if ends_epoch:
            position = position.at(steps, position.epoch + 1)
        self.peer.position = position._asdict()
        self.peer.step(samples)
        self.position = position._replace(
            progress=self.peer.progress, global_step=self.peer.global_step
        )


def _batches_to_skip(position: Position, epochs: Epochs, batching: str, site: str) -> int:
    if not position.batches:
        return 0
    if position.batching not in ("", batching):
        cause = f"an epoch had {position.batching}, and now has {batching}"
        warn_of_lost_position(cause, "it begins this epoch again")
        return 0
    if epochs.is_shuffled and epochs.limit is None:
        # Several sites may resume from one checkpoint of a trainer, and must not share its order.
        return position.batches if position.seed != NO_SEED and position.site == site else 0
    if epochs.is_shuffled and position.seed == NO_SEED:
        effect = "the rest of this epoch repeats some samples, and leaves out others"
        warn_of_lost_position("its order was not saved", effect)
    return position.batches
