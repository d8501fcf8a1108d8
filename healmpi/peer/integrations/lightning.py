"""Makes a Lightning trainer a peer, with one process or with several (docs/sites.md)."""

from __future__ import annotations

import contextlib
from typing import Any

from lightning.pytorch import Callback, LightningModule, Trainer
from lightning.pytorch.callbacks import StochasticWeightAveraging
from lightning.pytorch.utilities.data import extract_batch_size

from healmpi.peer.integrations.sites.process_group import default_group
from healmpi.peer.integrations.trainers.lightning_data import reseed_loaders, restart_loaders
from healmpi.peer.integrations.trainers.lightning_schedule import LightningSchedule
from healmpi.peer.integrations.trainers.reporting import record_figures, stopping_early
from healmpi.peer.integrations.trainers.reseeding import reseed_process
from healmpi.peer.integrations.trainers.schedule import Phases, check_follow_team
from healmpi.peer.peer import Peer


class PeerCallback(Callback):
    """A callback that makes all processes of a Lightning trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model. It gives the peer its own order of
    samples, and records what the module logs. The peer closes in the last planned step, so the
    validation and the checkpoint after that have the last average.

    Lightning's checkpoints keep `peer.progress`, which is the default of `progress` after resuming.
    It reports samples if `rule.weighting` needs them. On SIGTERM the peer saves, and Lightning
    then stops as usual. Once the training has begun, it runs before all other callbacks, since
    these may put other weights than the trained ones into the model.

    - follow_team: whether `max_steps`, `max_epochs` and the schedulers count the steps of all
      peers together. Otherwise they count this site's
    - peer: None until the training begins
    """

    def __init__(self, *, follow_team: bool = True, **arguments: Any):
        check_follow_team(follow_team)
        self.follow_team = follow_team
        self.arguments = arguments
        self.peer: Peer | None = None
        self._steps = 0
        self._samples = 0
        self._is_training = False
        self._loaded_progress: int | None = None  # until a peer has begun with it
        self._phases = Phases()
        self._schedule: LightningSchedule | None = None
        self._followed_step: int | None = None  # as in LightningSchedule, which it outlives
        self._recorded: dict[str, Any] = {}

    @property
    def _progress(self) -> int:
        if self._loaded_progress is not None:
            return self._loaded_progress
        return 0 if self.peer is None else self.peer.progress

    def state_dict(self) -> dict[str, Any]:
        state = {"progress": self._progress}
        if self._followed_step is not None:
            state["followed_step"] = self._followed_step
        if self._phases.start:
            state["phase_start"] = self._phases.start
        return state

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._loaded_progress = state_dict["progress"]
        self._followed_step = state_dict.get("followed_step")
        self._phases.start = state_dict.get("phase_start", 0)

    def on_train_start(self, trainer: Trainer, module: LightningModule) -> None:
        """Join the team. The trainer has loaded its checkpoint by now."""
        defaults = {"process_group": default_group(module)}
        # Lightning has a placeholder if `configure_optimizers` returns nothing.
        if any(optimizer.param_groups for optimizer in trainer.optimizers):
            defaults["optimizer"] = trainer.optimizers
        if trainer.global_step:
            # A checkpoint that was written without this callback has only the trainer's count.
            defaults["progress"] = self._progress or trainer.global_step
        self.peer = Peer(module, **defaults | self.arguments)
        self._loaded_progress = None
        self._steps = trainer.global_step
        self._samples = 0
        self._is_training = True
        self._recorded = dict(trainer.callback_metrics)
        _move_to_front(self, trainer)

        reseed_process(self.peer.seed)
        reseed_loaders(trainer, self.peer.seed)
        restart_loaders(trainer)

        is_resumed = trainer.global_step > 0
        self._phases.begin(self.peer.progress, is_resumed)
        if not (is_resumed and self.follow_team):
            self._followed_step = None
        if self.follow_team:
            self._schedule = LightningSchedule(trainer, self._followed_step)
            self._schedule.join(self._team_step)
            self._followed_step = self._schedule.followed_step
            if self._schedule.has_ended:
                self._close()

    @property
    def _team_step(self) -> int:
        return self._progress - self._phases.start

    def on_train_epoch_start(self, trainer: Any, module: LightningModule) -> None:
        assert self.peer is not None
        self._record(trainer)
        if trainer.reload_dataloaders_every_n_epochs:
            reseed_loaders(trainer, self.peer.seed)
        if _only_renews_statistics(trainer):
            self._close()

    def on_train_batch_end(
        self, trainer: Trainer, module: LightningModule, outputs: Any, batch: Any, index: int
    ) -> None:
        assert self.peer is not None
        if _only_renews_statistics(trainer):
            return
        if self.peer.needs_samples:
            self._samples += extract_batch_size(batch)
        if trainer.global_step > self._steps:  # not while gradients accumulate
            self.peer.step(self._samples)
            self._steps = trainer.global_step
            self._samples = 0
            self._after_step(trainer)

    def _after_step(self, trainer: Any) -> None:
        if self._schedule is not None:
            self._schedule.after_step(self._team_step)
            self._followed_step = self._schedule.followed_step
        is_last = _is_last_step(trainer)
        interval = trainer.log_every_n_steps
        if is_last or (interval and trainer.global_step % interval == 0):
            self._record(trainer)
        if is_last:
            self._close()

    def on_validation_end(self, trainer: Trainer, module: LightningModule) -> None:
        if not trainer.sanity_checking:
            self._record(trainer)

    def on_train_end(self, trainer: Trainer, module: LightningModule) -> None:
        self._record(trainer)
        with stopping_early() if trainer.should_stop else contextlib.nullcontext():
            self._close()
        self._phases.end(self._followed_step or min(trainer.global_step, self._team_step))
        self._drop_schedule()

    def on_exception(self, trainer: Trainer, module: LightningModule, error: BaseException) -> None:
        self._drop_schedule()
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

    def _close(self) -> None:
        if self.peer is not None and self._is_training:
            self._is_training = False
            self.peer.close()

    def _drop_schedule(self) -> None:
        if self._schedule is not None:
            self._schedule.restore_limits()
            self._schedule = None


def _address_of(metric: Any) -> int:
    """What identifies a logged value. Lightning returns a new view of its tensor each time."""
    return metric.data_ptr() if hasattr(metric, "data_ptr") else id(metric)


def _is_last_step(trainer: Any) -> bool:
    is_last_epoch = trainer.current_epoch + 1 == trainer.max_epochs
    return 0 <= trainer.max_steps <= trainer.global_step or (
        is_last_epoch and trainer.is_last_batch
    )


def _move_to_front(callback: Callback, trainer: Any) -> None:
    """Make a callback the first, in a new list: the trainer is iterating over the present one."""
    trainer.callbacks = sorted(trainer.callbacks, key=lambda other: other is not callback)


def _only_renews_statistics(trainer: Any) -> bool:
    """Whether this is the epoch that SWA adds to run BatchNorm with its own weights."""
    return any(
        isinstance(callback, StochasticWeightAveraging)
        and 0 <= callback.swa_end < trainer.current_epoch
        for callback in trainer.callbacks
    )
