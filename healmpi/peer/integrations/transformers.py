"""Makes a Hugging Face Trainer a peer, with one process or with several (docs/sites.md)."""

from __future__ import annotations

import contextlib
import inspect
import logging
from typing import Any

from transformers import Trainer, TrainerCallback, TrainerControl, TrainerState, TrainingArguments
from transformers.trainer_callback import CallbackHandler, DefaultFlowCallback
from transformers.trainer_pt_utils import LayerWiseDummyScheduler

from healmpi.peer.integrations.sites.process_group import default_group
from healmpi.peer.integrations.trainers.reporting import record_figures, stopping_early
from healmpi.peer.integrations.trainers.reseeding import reseed_loader, reseed_process
from healmpi.peer.integrations.trainers.schedule import (
    Phases,
    check_follow_team,
    warn_of_finished_team,
    warn_of_own_schedule,
)
from healmpi.peer.integrations.trainers.transformers_schedule import TrainerSchedule
from healmpi.peer.peer import Peer

LOG = logging.getLogger("healmpi.peer")


class PeerCallback(TrainerCallback):
    """A callback that makes all processes of a Hugging Face Trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model. It gives the peer its own order of
    samples, and records what the Trainer logs.

    The peer closes as soon as the Trainer has decided to stop. So the evaluation and the checkpoint
    of the last step have the last average, and `load_best_model_at_end` does not reach the team.
    After resuming, the Trainer's `global_step` is the default of `progress`.
    It reports samples if `rule.weighting` needs them. After an exception, the peer leaves when the
    process ends or trains again. Once the training has begun, it runs before your other callbacks,
    since these may put other weights than the trained ones into the model. If one of them stops the
    training, the peer closes after that step's evaluation, or else at the end of the epoch.

    - follow_team: whether `global_step` counts the steps of all peers together, and with it
      `max_steps`, the epochs, the scheduler and the intervals. Otherwise it counts this site's
    - peer: None until the training begins
    """

    def __init__(self, *, follow_team: bool = True, **arguments: Any):
        check_follow_team(follow_team)
        self.follow_team = follow_team
        self.arguments = arguments
        self.peer: Peer | None = None
        self._phases = Phases()
        self._schedule: TrainerSchedule | None = None
        self._is_training = False
        self._has_saved_last_average = False
        self._replaced_methods = contextlib.ExitStack()

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **objects: Any
    ) -> None:
        """Join the team. The Trainer has loaded its checkpoint by now."""
        if self.peer is not None:  # the Trainer tells no callback of an exception
            self.peer.__exit__(Exception)
            self._replaced_methods.close()
        model = objects["model"]
        defaults = {"process_group": default_group(model)}
        # With layer-wise GaLore or APOLLO, the Trainer's optimizer and scheduler are placeholders.
        is_layerwise = isinstance(objects["lr_scheduler"], LayerWiseDummyScheduler)
        if not is_layerwise:
            defaults["optimizer"] = objects["optimizer"]
        if state.global_step:
            defaults["progress"] = self._phases.start + state.global_step
        self.peer = Peer(model, **defaults | self.arguments)
        self._schedule = None
        self._is_training = True
        self._has_saved_last_average = False

        if (handler := _caller(CallbackHandler)) is not None:
            self._surround_others(handler)
        if (trainer := _caller(Trainer)) is not None:
            self._reseed(trainer, objects["train_dataloader"], self.peer.seed)
            if self.follow_team and is_layerwise:
                warn_of_own_schedule("a layer-wise optimizer hides its schedulers")
            elif self.follow_team:
                self._follow(trainer, objects["train_dataloader"], control)

    def _surround_others(self, handler: CallbackHandler) -> None:
        """Put this callback before the user's others, and an _EarlyStop after them.

        The list is new, since the handler is iterating over the present one.
        """
        callbacks = [other for other in handler.callbacks if not isinstance(other, _EarlyStop)]
        callbacks.sort(key=lambda other: other is not self)
        callbacks.sort(key=lambda other: not isinstance(other, DefaultFlowCallback))
        handler.callbacks = [*callbacks, _EarlyStop(self)]

    def _reseed(self, trainer: Any, loader: Any, seed: int) -> None:
        """Reseed now, and again if the Trainer restores the random state of a checkpoint."""
        restore = trainer._load_rng_state

        def restore_and_reseed(checkpoint: str | None) -> None:
            restore(checkpoint)
            reseed_process(seed)

        reseed_process(seed)
        reseed_loader(loader, seed)
        self._replace_method(trainer, "_load_rng_state", restore_and_reseed)

    def _follow(self, trainer: Any, loader: Any, control: TrainerControl) -> None:
        assert self.peer is not None
        state = trainer.state
        self._phases.begin(self.peer.progress, is_resumed=state.global_step > 0)
        self._schedule = TrainerSchedule(trainer, loader)
        self._schedule.join(self._team_step)
        if state.global_step >= state.max_steps:
            warn_of_finished_team(self._team_step, state.max_steps)
            self._close(state)
            control.should_training_stop = True
            # An epoch makes one step before it reads that flag.
            self._replace_method(trainer, "_run_epoch", lambda *_, **__: None)

    def _replace_method(self, trainer: Any, name: str, replacement: Any) -> None:
        """Replace a method of the Trainer until the training ends."""
        self._replaced_methods.callback(setattr, trainer, name, getattr(trainer, name))
        setattr(trainer, name, replacement)

    @property
    def _team_step(self) -> int:
        assert self.peer is not None
        return self.peer.progress - self._phases.start

    def on_step_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        assert self.peer is not None
        samples = args.train_batch_size * args.gradient_accumulation_steps
        self.peer.step(samples if self.peer.needs_samples else None)
        if self._schedule is not None:
            self._schedule.after_step(self._team_step, control)
        if control.should_training_stop:
            self._close(state)

    def on_epoch_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        if self._schedule is not None:
            self._schedule.after_own_epoch(control)
        if control.should_training_stop:  # another callback may have stopped the training
            self._close(state)

    def on_log(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **objects: Any
    ) -> None:
        if self.peer is not None:
            record_figures(self.peer.record, objects["logs"])

    def on_save(self, *_: Any, **__: Any) -> None:
        self._has_saved_last_average = not self._is_training

    def on_train_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        self._replaced_methods.close()
        self._close(state)
        self._phases.end(state.global_step)
        best = state.best_model_checkpoint
        if args.load_best_model_at_end and best is not None and state.is_world_process_zero:
            is_last = best.endswith(f"-{state.global_step}")
            if not (is_last and self._has_saved_last_average):
                LOG.warning(
                    "load_best_model_at_end has loaded %s, so this site has another model than "
                    "the team's last one. The callback's peer.global_model() returns that",
                    best,
                )

    def _close(self, state: TrainerState) -> None:
        if self.peer is not None and self._is_training:
            self._is_training = False
            is_early = state.global_step < state.max_steps
            with stopping_early() if is_early else contextlib.nullcontext():
                self.peer.close()


class _EarlyStop(TrainerCallback):
    """The last callback. It closes the peer before the Trainer can load its best model."""

    def __init__(self, first: PeerCallback):
        self._first = first

    def on_evaluate(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        if control.should_training_stop:
            self._first._close(state)


def _caller(kind: type) -> Any:
    """The nearest such object on the call stack, or None. Callbacks are not given the Trainer."""
    frame = inspect.currentframe()
    while frame is not None:
        caller = frame.f_locals.get("self")
        if isinstance(caller, kind):
            return caller
        frame = frame.f_back
    return None
