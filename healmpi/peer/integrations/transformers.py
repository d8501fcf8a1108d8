"""Makes a Hugging Face Trainer a peer, with one process or with several (docs/sites.md)."""

from __future__ import annotations

import contextlib
import inspect
import logging
from functools import partial
from typing import Any

from transformers import Trainer, TrainerCallback, TrainerControl, TrainerState, TrainingArguments
from transformers.trainer_callback import CallbackHandler, DefaultFlowCallback

from healmpi.peer.integrations.sites.process_group import default_group
from healmpi.peer.integrations.trainers.position import Position, warn_of_lost_position
from healmpi.peer.integrations.trainers.reporting import naming_cause, record_figures
from healmpi.peer.integrations.trainers.schedule import (
    PROGRESS,
    check_following,
    warn_of_finished_epochs,
    warn_of_finished_team,
    warn_of_own_schedule,
)
from healmpi.peer.integrations.trainers.trainings import Trainings
from healmpi.peer.integrations.trainers.transformers_data import TrainerData, saved_position
from healmpi.peer.integrations.trainers.transformers_schedule import (
    is_layerwise,
    obstacle_of,
    skip_to,
)
from healmpi.peer.peer import Peer
from healmpi.peer.training.model.steps.schedulers import before_first_step

LOG = logging.getLogger("healmpi.peer")


class PeerCallback(TrainerCallback):
    """A callback that makes all processes of a Hugging Face Trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model. It gives the peer its own order of
    samples, and records what the Trainer logs.

    The peer closes as soon as the Trainer has decided to stop. So the evaluation and the checkpoint
    of the last step have the last average, and `load_best_model_at_end` does not reach the team.
    The Trainer's checkpoints keep the team's counts of steps, and the site's position in its data.
    It reports samples if `rule.weighting` needs them. After an exception, the peer stays in its team
    if the Trainer starts again, as with `auto_find_batch_size`.

    Once the training has begun, it runs before your other callbacks, since these may put other
    weights than the trained ones into the model. If one of them stops the training, the peer closes
    after that step's evaluation, or else at the end of the epoch.

    - follow_team: whether the trainer's schedule and end follow the team, and a restart goes on
      from the step and the data of `checkpoint`
    - count: what they follow. With "progress", `max_steps` counts the steps of all peers together,
      so three equal peers make a third each, and epochs are this site's own. With "global_step",
      steps and epochs are those of the fastest peer, so each makes all of them, as under DDP
    - peer: None until the training begins
    """

    _data: TrainerData

    def __init__(self, *, follow_team: bool = True, count: str = PROGRESS, **arguments: Any):
        check_following(follow_team, count)
        self.follow_team = follow_team
        self.arguments = arguments
        self.peer: Peer | None = None
        self._trainings = Trainings(count)
        self._follower: Trainer | None = None  # the Trainer, if it counts the team's steps
        self._schedule: tuple[Any, TrainerState] | None = None  # of the last training
        self._is_training = False
        self._has_saved_last_average = False
        self._replaced_methods = contextlib.ExitStack()

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **objects: Any
    ) -> None:
        """Join the team. The Trainer has loaded its checkpoint by now."""
        self._replaced_methods.close()
        trainer = _caller(Trainer)
        batch_size = getattr(trainer, "_train_batch_size", args.train_batch_size)
        was_broken_off = self._is_training  # the Trainer tells no callback of an exception
        has_shrunk = was_broken_off and batch_size < self._data.batch_size
        self._data = TrainerData(self._trainings, args, objects["train_dataloader"], batch_size)
        resumed = self._resumed_position(state)
        # A retry with a smaller batch resumes the Trainer's state again, but loads no weights.
        keeps_weights = has_shrunk or (was_broken_off and resumed is None)
        scheduled = 0
        if keeps_weights and self._trainings.may_go_on(objects["model"], objects["optimizer"]):
            self._trainings.begin_again_with_peer(resumed)
            if resumed is None and self._schedule and self._schedule[0] is objects["lr_scheduler"]:
                scheduled = self._schedule[1].global_step
        else:
            self._join(objects, resumed, state)
        self._schedule = objects["lr_scheduler"], state
        self._follower = None
        self._is_training = True
        self._has_saved_last_average = False

        if (handler := _caller(CallbackHandler)) is not None:
            self._surround_others(handler)
        if trainer is not None:
            self._take_over_epochs(trainer)
            self._catch_up(trainer, control, scheduled)
        if self._is_training:
            self._trainings.warn_of_replaced_model()

    def _join(self, objects: dict[str, Any], resumed: Position | None, state: TrainerState) -> None:
        if self.peer is not None:
            self.peer.__exit__(Exception)
        model = objects["model"]
        defaults = {"process_group": default_group(model)}
        if not is_layerwise(objects["lr_scheduler"]):
            defaults["optimizer"] = objects["optimizer"]
        if resumed is not None:
            defaults |= self._trainings.counts_at(resumed, state.global_step)
        self.peer = self._trainings.join(model, defaults, self.arguments, resumed)

    def _resumed_position(self, state: TrainerState) -> Position | None:
        if not state.global_step:
            return None
        if saved := saved_position(state):
            return saved
        if self.follow_team and not self._data.epochs.is_shuffled:
            effect = f"it goes on as if it had made all {state.global_step} steps itself"
            warn_of_lost_position("the Trainer's checkpoint has none", effect)
        last = self._trainings.position._replace(progress=0, global_step=0)
        return last.after(state.global_step, self._data.epochs)

    def _surround_others(self, handler: CallbackHandler) -> None:
        """Put this callback before the user's others, and an _EarlyStop after them.

        The list is new, since the handler is iterating over the present one.
        """
        callbacks = [other for other in handler.callbacks if not isinstance(other, _EarlyStop)]
        callbacks.sort(key=lambda other: other is not self)
        callbacks.sort(key=lambda other: not isinstance(other, DefaultFlowCallback))
        handler.callbacks = [*callbacks, _EarlyStop(self)]

    def _take_over_epochs(self, trainer: Any) -> None:
        # Each epoch is seeded anew. A checkpoint's random state may be that of another site too.
        self._replace_method(trainer, "_load_rng_state", lambda _: None)
        if hasattr(trainer, "_run_epoch"):
            run_epochs = partial(self._data.run_epochs, trainer, trainer._run_epoch)
            self._replace_method(trainer, "_run_epoch", run_epochs)

    def _catch_up(self, trainer: Any, control: TrainerControl, scheduled: int) -> None:
        """Skip to the first step. What was due on the way is not made up for."""
        trainings = self._trainings
        epochs = self._data.epochs
        state = trainer.state
        obstacle = obstacle_of(trainer) if self.follow_team else "follow_team is False"
        if obstacle:
            if self.follow_team:
                warn_of_own_schedule(obstacle)
            trainings.begin_again(epochs, obstacle)
            return

        trainings.restore(epochs)
        state.epoch = trainings.position.epoch + trainings.position.batches / epochs.batches
        self._follower = trainer if epochs.limit is None else None
        first_step = trainings.team_step if self._follower else self._data.own_step()
        with before_first_step():
            skip_to(first_step, trainer, TrainerControl(), scheduled)
        if state.global_step >= state.max_steps:
            if self._follower:
                warn_of_finished_team(first_step, state.max_steps)
            else:
                warn_of_finished_epochs()
            self._close(state)
            control.should_training_stop = True

    def _replace_method(self, trainer: Any, name: str, replacement: Any) -> None:
        """Replace a method of the Trainer until the training ends."""
        self._replaced_methods.callback(setattr, trainer, name, getattr(trainer, name))
        setattr(trainer, name, replacement)

    def on_epoch_begin(self, *_: Any, **__: Any) -> None:
        if self._is_training:
            self._data.begin_epoch()

    def on_substep_end(self, *_: Any, **__: Any) -> None:
        self._data.count_batch()

    def on_step_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        assert self.peer is not None
        samples = self._data.batch_size * args.gradient_accumulation_steps
        self._data.step(samples if self.peer.needs_samples else None, state)
        if self._follower is not None:
            skip_to(self._trainings.team_step, self._follower, control)
        if control.should_training_stop:
            self._close(state)

    def on_epoch_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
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
        self._trainings.end(state.global_step if self._follower else self._trainings.team_step)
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
            with naming_cause(is_early, self.follow_team and self._data.epochs.limit is not None):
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
