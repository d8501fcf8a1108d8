"""Makes a Hugging Face Trainer a peer, with one process or with several (docs/sites.md)."""

import contextlib
import inspect
import logging
import math
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest.mock import patch

from transformers import Trainer, TrainerCallback, TrainerControl, TrainerState, TrainingArguments

from healmpi.peer.integrations.sites.process_group import default_group
from healmpi.peer.integrations.trainers.position import Epochs, Position, warn_of_lost_position
from healmpi.peer.integrations.trainers.reporting import record_figures
from healmpi.peer.integrations.trainers.schedule import GLOBAL_STEP, count_of
from healmpi.peer.integrations.trainers.training import Training, counts_at
from healmpi.peer.integrations.trainers.transformers_data import (
    TrainerData,
    epochs_of,
    saved_position,
)
from healmpi.peer.integrations.trainers.transformers_files import TrainerFiles
from healmpi.peer.integrations.trainers.transformers_notes import TrainerNotes
from healmpi.peer.integrations.trainers.transformers_schedule import (
    TrainerSchedule,
    is_layerwise,
    obstacle_of,
)
from healmpi.peer.peer import Peer
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

OWN_SCHEDULE = (
    "this trainer keeps its own schedule and end, and not the team's, since %s. If you want that, "
    "give PeerCallback follow_team=False"
)


class PeerCallback(TrainerCallback):
    """A callback that makes all processes of a Hugging Face Trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model. Each call of `train` is a stage. The
    callback gives the peer its own batches and its own files. It records what the Trainer logs, and
    adds the team's figures to that.

    The peer closes as soon as the Trainer has decided to stop, so the evaluation and the checkpoint
    of the last step have the last average. With `load_best_model_at_end`, a further stage without
    steps then gives all sites one site's best model.
    The Trainer's checkpoints keep the team's counts of steps, and the site's position in its data.
    It reports samples if `rule.weighting` needs them. After an exception, the peer stays in its team
    if the Trainer starts again, as with `auto_find_batch_size`.

    Once the training has begun, it acts before your other callbacks, since these may put other
    weights than the trained ones into the model. If one of them stops the training, the peer closes
    after that step's evaluation, or else at the end of the epoch.

    - follow_team: whether the trainer's schedule and end follow the team, and a restart goes on
      from the step and the data of `checkpoint`
    - count: what they follow. With "global_step", the default, steps and epochs are those of the
      fastest peer, so each makes all of them, as under DDP. With "progress", `max_steps` counts the
      steps of all peers together, so three equal peers make a third each, and epochs are this
      site's own
    - peer: None until the training begins
    """

    _trainer: Any
    _training: Training
    _data: TrainerData
    _notes: TrainerNotes
    _schedule: TrainerSchedule

    def __init__(self, *, follow_team: bool = True, count: str | None = None, **arguments: Any):
        self._count = count_of(follow_team, count)
        self.follow_team = follow_team
        self.arguments = arguments
        self.peer: Peer | None = None
        self._scheduler: tuple[Any, TrainerState] | None = None  # of the last training
        self._is_training = False
        self._replacements = contextlib.ExitStack()

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **objects: Any
    ) -> None:
        """Join the team. The Trainer has loaded its checkpoint by now."""
        self._replacements.close()
        self._trainer = trainer = _calling_trainer()
        model, loader = objects["model"], objects["train_dataloader"]
        batch_size = getattr(trainer, "_train_batch_size", args.train_batch_size)
        was_broken_off = self._is_training  # the Trainer tells no callback of an exception
        has_shrunk = was_broken_off and batch_size < self._data.batch_size
        resumed = self._resumed_position(epochs_of(args, loader, self._count == GLOBAL_STEP))
        # A retry with a smaller batch resumes the Trainer's state again, but loads no weights.
        keeps_weights = has_shrunk or (was_broken_off and resumed is None)
        scheduled = 0
        if was_broken_off:
            self._training.release()
        if keeps_weights and self._training.may_go_on(model, objects["optimizer"]):
            self._training.position = resumed or Position()  # `restore` finds it in the peer
            if resumed is None and self._scheduler and self._scheduler[0] is trainer.lr_scheduler:
                scheduled = self._scheduler[1].global_step
        else:
            self._join(model, resumed)
        TrainerFiles.of(trainer).begin(self._training)
        self._scheduler = trainer.lr_scheduler, state
        self._data = TrainerData(self._training, args, loader, batch_size)
        self._is_training = True
        self._catch_up(scheduled)
        self._take_over()

    def _resumed_position(self, epochs: Epochs) -> Position | None:
        state = self._trainer.state
        if not state.global_step:
            return None
        if saved := saved_position(state):
            return saved
        if self.follow_team and not epochs.is_shuffled:
            effect = f"it goes on as if it had made all {state.global_step} steps itself"
            warn_of_lost_position("the Trainer's checkpoint has none", effect)
        return Position().after(state.global_step, epochs)

    def _join(self, model: Any, resumed: Position | None) -> None:
        trainer = self._trainer
        if self.peer is not None and self._is_training:
            self.peer.__exit__(Exception)
        defaults = {"process_group": default_group(model)}
        if not is_layerwise(trainer.lr_scheduler):
            defaults["optimizer"] = trainer.optimizer
        if resumed is not None:
            defaults |= counts_at(self._count, resumed, trainer.state.global_step)
        self._training = Training(model, self._count, defaults, self.arguments, resumed)
        self.peer = self._training.peer

    def _catch_up(self, scheduled: int) -> None:
        """Skip to the first step. scheduled: the steps that the scheduler has had already."""
        trainer = self._trainer
        training = self._training
        epochs = self._data.epochs
        state = trainer.state
        obstacle = obstacle_of(trainer) if self.follow_team else "follow_team is False"
        follows = not obstacle and epochs.limit is None
        is_shared = follows and trainer.args.max_steps < 0
        training.plan(state.max_steps, is_shared)
        if obstacle:
            if self.follow_team:
                LOG.warning(OWN_SCHEDULE, obstacle)
            training.begin_again(epochs, obstacle)
        find_first_step = (lambda: 0) if obstacle else partial(self._data.restore, state)
        first_step = find_first_step()
        self._notes = TrainerNotes(trainer, training, first_step)
        self._schedule = TrainerSchedule(
            trainer, training, self._data, self._notes, follows, find_first_step, self._close
        )
        self._schedule.start(first_step, scheduled)

    def _take_over(self) -> None:
        """Replace methods of the Trainer until the training ends."""
        trainer = self._trainer
        schedule = self._schedule
        self._wrap(trainer.callback_handler, "call_event", self._call_event)
        self._wrap(trainer, "_maybe_log_save_evaluate", schedule.log_save_evaluate)
        self._wrap(trainer, "_run_epoch", schedule.run_epochs)
        self._wrap(trainer, "get_batch_samples", self._data.get_batch_samples)
        self._wrap(trainer, "training_step", self._data.training_step)
        self._wrap(trainer, "log", self._log)
        self._wrap(trainer, "_evaluate", schedule.evaluate)
        self._wrap(trainer, "_load_rng_state", schedule.load_rng_state)
        self._wrap(trainer, "_finalize_training", self._finalize)

    def _wrap(self, owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
        """wrapper: its first argument is the method. Older releases of transformers lack some."""
        if hasattr(owner, name):
            self._replace(owner, name, partial(wrapper, getattr(owner, name)))

    def _replace(self, owner: Any, name: str, value: Any) -> None:
        self._replacements.enter_context(patch.object(owner, name, value))

    def _call_event(self, call: Callable[..., Any], event: str, *given: Any, **objects: Any) -> Any:
        if event not in ("on_train_begin", "on_train_end"):
            return self._schedule.call_event(event, *given, **objects)
        self._replacements.close()
        if event == "on_train_end":
            self._end()
        return call(event, *given, **objects)

    def _log(
        self, log: Callable[..., None], logs: dict[str, float], *given: Any, **more: Any
    ) -> None:
        if "loss" in logs:
            logs |= self._training.team_figures()
        log(logs, *given, **more)

    def on_log(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **objects: Any
    ) -> None:
        if self.peer is not None:
            record_figures(self.peer.record, objects["logs"])

    # The end.

    def _close(self) -> None:
        if self._is_training:
            self._is_training = False
            self._training.peer.close()

    def _finalize(self, finalize: Callable[..., Any], *given: Any, **more: Any) -> Any:
        """A training that was over has the figures of its end, and leaves its files alone."""
        trainer = self._trainer
        self._schedule.catch_up()
        self._close()
        has_ended = self._notes.has_ended
        if has_ended:
            self._replace(trainer, "_load_best_model", lambda: None)
            self._replace(trainer.args, "save_total_limit", None)
        if self._training.course.is_over and not self._data.has_stepped:
            self._wrap(trainer, "log", self._log_earlier_end)
        output = finalize(*given, **more)
        return output._replace(training_loss=output.metrics["train_loss"])

    def _log_earlier_end(self, log: Callable[..., None], metrics: dict[str, float]) -> None:
        metrics |= (self._training.course.summary or {}).get("metrics", {})
        self._trainer.state.epoch = metrics.get("epoch", self._trainer.state.epoch)
        if not self._notes.has_ended:
            log(metrics)

    def _end(self) -> None:
        training = self._training
        state = self._trainer.state
        self._close()
        training.end([self._data.loader], self._notes.summary())
        # A best model has steps without noise, which a private site must not send.
        if self._trainer.args.load_best_model_at_end and math.isinf(training.peer.epsilon):
            self._share_best_model()
        self._notes.keep(state.global_step, has_ended=True)

    def _share_best_model(self) -> None:
        """Each site has saved its own weights, and a slow or late one has missed evaluations."""
        state = self._trainer.state
        best = state.best_model_checkpoint
        seen = sum(any(name.startswith("eval_") for name in row) for row in state.log_history)
        is_own = self._training.share_model(rank=seen if best else 0)
        if best and not (is_own or self._notes.has_ended):  # the script may load it from there
            self._trainer.save_model(best, _internal_call=True)


def _calling_trainer() -> Any:
    """The nearest Trainer on the call stack. Callbacks are not given it."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        caller = frame.f_locals.get("self")
        if isinstance(caller, Trainer):
            return caller
    raise UsageError("PeerCallback is called by no Trainer of transformers; expected one")
