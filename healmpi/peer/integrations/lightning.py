"""Makes a Lightning trainer a peer, with one process or with several (docs/sites.md)."""

from __future__ import annotations

import math
from typing import Any

from healmpi.peer.checkpoint.migrations import with_global_step, without_phases
from healmpi.peer.integrations.sites.process_group import default_group
from healmpi.peer.integrations.trainers.lightning_data import (
    LightningData,
    counted_position,
    epochs_of,
    max_steps_of,
)
from healmpi.peer.integrations.trainers.lightning_names import (
    Callback,
    LightningModule,
    Trainer,
    extract_batch_size,
    weight_averagings,
)
from healmpi.peer.integrations.trainers.lightning_schedule import LightningSchedule
from healmpi.peer.integrations.trainers.position import Position
from healmpi.peer.integrations.trainers.reporting import naming_cause, record_figures
from healmpi.peer.integrations.trainers.schedule import (
    PROGRESS,
    check_following,
)
from healmpi.peer.integrations.trainers.training import Training
from healmpi.peer.peer import Peer
from healmpi.peer.training.model.steps.schedulers import before_first_step


class PeerCallback(Callback):
    """A callback that makes all processes of a Lightning trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model. It gives the peer its own order of
    samples, and records what the module logs. The peer closes in the last planned step, so the
    validation and the checkpoint after that have the last average.

    Lightning's checkpoints keep the team's counts of steps, and the site's position in its data.
    It reports samples if `rule.weighting` needs them. On SIGTERM the peer saves, and Lightning
    then stops as usual. Once the training has begun, it runs before all other callbacks, since
    these may put other weights than the trained ones into the model.

    - follow_team: whether the trainer's schedule and end follow the team, and a restart goes on
      from the step and the data of `checkpoint`
    - count: what they follow. With "progress", `max_steps` counts the steps of all peers together,
      so three equal peers make a third each, and epochs are this site's own. With "global_step",
      steps and epochs are those of the fastest peer, so each makes all of them, as under DDP
    - peer: None until the training begins
    """

    _trainings: Training

    def __init__(self, *, follow_team: bool = True, count: str = PROGRESS, **arguments: Any):
        check_following(follow_team, count)
        self.follow_team = follow_team
        self.arguments = arguments
        self.peer: Peer | None = None
        self._steps = 0
        self._samples = 0
        self._is_training = False
        self._loaded_counts: dict[str, int] = {}  # until a peer has begun with them
        self._loaded_position: Position | None = None
        self._count = count
        self._data: LightningData | None = None
        self._schedule: LightningSchedule | None = None
        self._followed_step: int | None = None  # as in LightningSchedule, which it outlives
        self._recorded: dict[str, Any] = {}

    @property
    def _counts(self) -> dict[str, int]:
        """The team's, as arguments of Peer."""
        if self._loaded_counts:
            return self._loaded_counts
        if self.peer is None:
            return {"progress": 0, "global_step": 0}
        return {"progress": self.peer.progress, "global_step": self.peer.global_step}

    @property
    def _position(self) -> Position:
        return Position() if self.peer is None else self._trainings.position

    def state_dict(self) -> dict[str, Any]:
        state: dict[str, Any] = {**self._counts}
        if self._followed_step is not None:
            state["followed_step"] = self._followed_step
        position = self._loaded_position or self._position
        if position.steps:
            state["position"] = position._asdict()
        return state

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        state_dict = without_phases(with_global_step(state_dict))
        self._loaded_counts = {name: state_dict[name] for name in ("progress", "global_step")}
        self._followed_step = state_dict.get("followed_step")
        self._loaded_position = Position.parse(state_dict.get("position"))

    def on_train_start(self, trainer: Trainer, module: LightningModule) -> None:
        """Join the team. The trainer has loaded its checkpoint by now."""
        defaults = {"process_group": default_group(module)}
        # Lightning has a placeholder if `configure_optimizers` returns nothing.
        if any(optimizer.param_groups for optimizer in trainer.optimizers):
            defaults["optimizer"] = trainer.optimizers
        resumed = None
        if trainer.global_step:
            # A checkpoint that was written without this callback has only the trainer's count.
            counts = self._counts
            defaults |= counts if counts["progress"] else {"progress": trainer.global_step}
            loaded = self._loaded_position if trainer.ckpt_path else None
            resumed = loaded or counted_position(trainer, Position())
        self._trainings = Training(module, self._count, defaults, self.arguments, resumed)
        self.peer = self._trainings.peer
        self._trainings.plan(min(trainer.estimated_stepping_batches, 2**40), is_shared=False)
        self._loaded_counts = {}
        self._loaded_position = None
        self._samples = 0
        self._is_training = True
        self._recorded = dict(trainer.callback_metrics)
        _move_to_front(self, trainer)

        if resumed is None or not self.follow_team:
            self._followed_step = None
        self._catch_up(trainer)
        self._steps = trainer.global_step
        self._close_if_finished(trainer)

    def _catch_up(self, trainer: Any) -> None:
        """Skip to the first step and its batch."""
        trainings = self._trainings
        epochs = epochs_of(trainer, trainings.follows_fastest)
        start = trainings.position
        schedule = None
        if self.follow_team:
            schedule = LightningSchedule(trainer, self._followed_step, trainings.follows_fastest)
        self._schedule = schedule
        with before_first_step():
            if schedule is not None and not schedule.obstacle:
                trainings.restore(epochs)
                schedule.move(start, trainings.position)
            else:
                cause = schedule.obstacle if schedule else "follow_team is False"
                trainings.begin_again(epochs, cause)
            self._follow_team()
        self._data = LightningData(trainer, trainings, trainings.position.reach > start.reach)

    def _close_if_finished(self, trainer: Any) -> None:
        has_made_epochs = 0 <= trainer.max_epochs <= self._trainings.position.epoch
        if trainer.global_step >= self._end(trainer) or has_made_epochs:
            self._close(trainer)

    def _end(self, trainer: Any) -> float:
        return max_steps_of(trainer) if self._schedule is None else self._schedule.end

    def _follow_team(self) -> None:
        if self._schedule is not None:
            self._schedule.follow(self._trainings.team_step)
            self._followed_step = self._schedule.followed_step

    def on_train_epoch_start(self, trainer: Any, module: LightningModule) -> None:
        self._record(trainer)
        if _only_renews_statistics(trainer):
            self._close(trainer)

    def on_train_batch_end(
        self, trainer: Trainer, module: LightningModule, outputs: Any, batch: Any, index: int
    ) -> None:
        assert self.peer is not None
        if _only_renews_statistics(trainer):
            return
        if self.peer.needs_samples:
            self._samples += extract_batch_size(batch)
        if trainer.global_step > self._steps:  # not while gradients accumulate
            self._trainings.step(
                self._samples, trainer.global_step, index + 1, trainer.is_last_batch
            )
            self._steps = trainer.global_step
            self._samples = 0
            self._after_step(trainer)

    def _after_step(self, trainer: Any) -> None:
        self._follow_team()
        is_last = trainer.global_step >= self._end(trainer) or _ends_last_epoch(trainer)
        interval = trainer.log_every_n_steps
        if is_last or (interval and trainer.global_step % interval == 0):
            self._record(trainer)
        if is_last:
            self._close(trainer)

    def on_validation_end(self, trainer: Trainer, module: LightningModule) -> None:
        if not trainer.sanity_checking:
            self._record(trainer)

    def on_train_end(self, trainer: Trainer, module: LightningModule) -> None:
        self._record(trainer)
        self._close(trainer, stops_early=trainer.should_stop)
        self._trainings.end([])
        self._release_trainer()

    def on_exception(self, trainer: Trainer, module: LightningModule, error: BaseException) -> None:
        self._release_trainer()
        if self.peer is not None:
            self.peer.__exit__(type(error))

    def _record(self, trainer: Trainer) -> None:
        """Record the metrics that are new. Lightning keeps showing the last value of each."""
        metrics = dict(trainer.callback_metrics)  # on all ranks, since it may be a collective
        if self.peer is not None and self.arguments.get("log") is not None:
            new = {
                name: value
                for name, value in metrics.items()
                if _address_of(value) != _address_of(self._recorded.get(name))
            }
            record_figures(self.peer.record, new)
            self._recorded = metrics

    def _close(self, trainer: Trainer, stops_early: bool = False) -> None:
        if self.peer is not None and self._is_training:
            self._is_training = False
            with naming_cause(stops_early, self.follow_team and math.isinf(self._end(trainer))):
                self.peer.close()

    def _release_trainer(self) -> None:
        for part in self._schedule, self._data:
            if part is not None:
                part.close()
        self._schedule = None
        self._data = None


def _address_of(metric: Any) -> int:
    """What identifies a logged value. Lightning returns a new view of its tensor each time."""
    return metric.data_ptr() if hasattr(metric, "data_ptr") else id(metric)


def _ends_last_epoch(trainer: Any) -> bool:
    return trainer.current_epoch + 1 == trainer.max_epochs and trainer.is_last_batch


def _move_to_front(callback: Callback, trainer: Any) -> None:
    """Make a callback the first, in a new list: the trainer is iterating over the present one."""
    trainer.callbacks = sorted(trainer.callbacks, key=lambda other: other is not callback)


def _only_renews_statistics(trainer: Any) -> bool:
    """Whether this is the epoch that SWA adds to run BatchNorm with its own weights."""
    return any(0 <= swa.swa_end < trainer.current_epoch for swa in weight_averagings(trainer))
