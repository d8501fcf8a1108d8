"""Makes a Lightning trainer a peer, with one process or with several (docs/sites.md)."""

import contextlib
import math
from functools import partial
from typing import Any
from unittest.mock import patch

from healmpi.peer.checkpoint.migrations import with_global_step, without_phases
from healmpi.peer.integrations.sites.process_group import default_group
from healmpi.peer.integrations.trainers import lightning_counters as counters
from healmpi.peer.integrations.trainers.lightning_data import Passes, loaders_of
from healmpi.peer.integrations.trainers.lightning_files import part_files
from healmpi.peer.integrations.trainers.lightning_loop import TeamLoop, last_epoch_of
from healmpi.peer.integrations.trainers.lightning_names import (
    Callback,
    LightningModule,
    Trainer,
    callbacks_of,
    extract_batch_size,
)
from healmpi.peer.integrations.trainers.position import Position
from healmpi.peer.integrations.trainers.reporting import loss_in, record_figures
from healmpi.peer.integrations.trainers.schedule import PROGRESS, count_of
from healmpi.peer.integrations.trainers.training import Training, counts_at
from healmpi.peer.launch.settings import launched
from healmpi.peer.peer import Peer
from healmpi.peer.training.reseeding import generator_states


class PeerCallback(Callback):
    """A callback that makes all processes of a Lightning trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model. Each `fit` is a training. It gives the
    peer its own batches and its own files. It records what the module logs, and gives the trainer's
    loggers the team's figures.

    The peer closes in the last planned step, so the validation and the checkpoint after that have
    the last average. Stages without steps then give all sites one average of weights, and one best
    checkpoint for a metric.

    Lightning's checkpoints keep the team's counts of steps, and the site's position in its data.
    It reports samples if `rule.weighting` needs them. On SIGTERM the peer saves, and Lightning
    then stops as usual. Once the training has begun, it runs before all other callbacks, since
    these may put other weights than the trained ones into the model.

    - follow_team: whether the trainer's schedule and end follow the team, and a restart goes on
      from the step and the data of `checkpoint`
    - count: what they follow. With "global_step", the default, steps and epochs are those of the
      fastest peer, so each makes all of them, as under DDP. With "progress", `max_steps` counts the
      steps of all peers together, so three equal peers make a third each, and epochs are this
      site's own
    - peer: None until the training begins
    """

    def __init__(self, *, follow_team: bool = True, count: str | None = None, **arguments: Any):
        self._count = count_of(follow_team, count)
        self.follow_team = follow_team
        self.arguments = arguments
        self.peer: Peer | None = None
        self._loaded: dict[str, Any] = {}  # until a peer has begun with it
        self._replacements = contextlib.ExitStack()
        self._first_states = ""
        self._training: Training | None = None
        self._loop: TeamLoop | None = None
        self._first_stage = 0
        self._samples = 0
        self._recorded: dict[str, Any] = {}

    def state_dict(self) -> dict[str, Any]:
        training = self._training
        if self._loaded or training is None:
            return self._loaded or {"progress": 0, "global_step": 0}
        peer, position = training.peer, training.position
        counts = {"progress": peer.progress, "global_step": peer.global_step}
        stages = [self._first_stage, training.course.session.standing.number]
        state: dict[str, Any] = counts | {"stages": stages, "position": position._asdict()}
        if stages[1] > stages[0]:  # Lightning does not unfreeze them when it resumes
            parameters = training.model.named_parameters()
            state["trained"] = [name for name, tensor in parameters if tensor.requires_grad]
        return state

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        if self._loop is None:  # or else a finder undoes its steps
            self._loaded = without_phases(with_global_step(state_dict))

    def setup(self, trainer: Any, pl_module: LightningModule, stage: str) -> None:
        if stage == "fit":
            loop = trainer.fit_loop
            for name, method in (
                ("run", self._fit),
                ("_load_combined_loader_states", self._note_states),
            ):
                replacement = partial(method, trainer, getattr(loop, name))
                self._replacements.enter_context(patch.object(loop, name, replacement))

    def _note_states(self, trainer: Trainer, usual: Any) -> None:
        """Lightning is about to make its loader's iterator."""
        usual()
        if self._loop is None:
            self._first_states = generator_states(loaders_of(trainer))

    def _fit(self, trainer: Any, usual: Any) -> None:
        usual()
        if self not in trainer.callbacks:  # these were a finder's steps
            return
        if self._loop is None:  # Lightning had nothing to do, but a restart must count alike
            self.on_train_start(trainer, trainer.lightning_module)
            self._close()
        self._end(trainer)

    def on_train_start(self, trainer: Any, module: LightningModule) -> None:
        """Join the team. The trainer has loaded its checkpoint by now."""
        loaded, self._loaded = self._loaded if trainer.ckpt_path else {}, {}
        trained = [module.get_parameter(name) for name in loaded.get("trained", ())]
        thawed = [tensor.requires_grad_() for tensor in trained if not tensor.requires_grad]
        counted = counters.counted_position(trainer)
        defaults = self._defaults(trainer, loaded, counted.steps)
        self._training = Training(module, self._count, defaults, self.arguments, counted)
        self.peer = self._training.peer
        stage = self._training.course.session.standing.number
        self._first_stage, saved_stage = loaded.get("stages", (stage, stage))
        position = loaded.get("position")
        if saved_stage != stage:  # the checkpoint is only the beginning that this training is given
            self._first_stage, position = stage, None
            for tensor in thawed:
                tensor.requires_grad_(False)
        self._loop = TeamLoop(trainer, self._training, self)
        part_files(trainer, self._training)  # after the loop has restored their folders
        self._loop.scheduled_step = loaded.get("followed_step", 0)
        self._resume(trainer, position)
        self._replacements.enter_context(self._loop.in_place())
        self._samples = 0
        self._recorded = dict(trainer.callback_metrics)
        _move_to_front(self, trainer)

    def _defaults(self, trainer: Any, loaded: dict[str, Any], steps: int) -> dict[str, Any]:
        """The arguments of the peer that follow from the trainer and its checkpoint."""
        group = default_group(trainer.lightning_module)
        defaults = {"process_group": group, "resumed_stages": loaded.get("stages", ())}
        # Lightning has a placeholder if `configure_optimizers` returns nothing.
        if any(optimizer.param_groups for optimizer in trainer.optimizers):
            defaults["optimizer"] = trainer.optimizers
        if not steps:
            return defaults
        # The count that the trainer follows is its own, also if the team was further.
        saved = Position(progress=loaded.get("progress", 0))
        if self._count == PROGRESS and trainer.max_steps >= 0:
            saved = Position(global_step=loaded.get("global_step", 0))
        return defaults | counts_at(self._count, saved, max(steps, loaded.get("followed_step", 0)))

    def _resume(self, trainer: Any, fields: Any) -> None:
        """Find the site's position. fields: those of the position in the trainer's checkpoint."""
        training, loop = self._training, self._loop
        assert training is not None and loop is not None
        counted = training.position
        training.position = start = Position.parse(fields) or counted
        loop.plan()
        if self.follow_team:
            training.restore(loop.epochs)
        else:
            training.begin_again(loop.epochs, "follow_team is False")
        has_moved = training.position.reach > start.reach
        loaders = loaders_of(trainer)
        has_state = trainer.ckpt_path and any(hasattr(one, "load_state_dict") for one in loaders)
        is_as_alone = training.course.keeps_generators and not (fields and start.batches)
        if has_moved or not is_as_alone:
            counters.stand_at(trainer, counted)
            loop.first_batch = counted.batches
        loader_resumes = bool(has_state and not has_moved and not is_as_alone)
        loop.passes = Passes(trainer, training, self._first_states, loader_resumes)

    def on_train_epoch_start(self, trainer: Any, module: LightningModule) -> None:
        self._record(trainer)
        if trainer.current_epoch > last_epoch_of(trainer):
            self._close()

    def on_train_batch_start(self, trainer: Trainer, *_: Any, **__: Any) -> None:
        assert self._loop is not None
        if trainer.current_epoch <= last_epoch_of(trainer):
            self._loop.begin_batch()

    def on_train_batch_end(
        self, trainer: Any, module: LightningModule, outputs: Any, batch: Any, index: int
    ) -> None:
        training, loop = self._training, self._loop
        assert training is not None and loop is not None
        if trainer.current_epoch > last_epoch_of(trainer):
            return
        if training.peer.needs_samples:
            self._samples += extract_batch_size(batch)
        step = counters.step_of(trainer)
        if step == loop.step_before_batch:  # gradients accumulate
            return
        if (loss := loss_in(outputs)) is not None:  # Lightning has divided that of a batch
            training.course.note_loss(loss * trainer.accumulate_grad_batches)
        position = training.position
        passes = loop.passes
        for left in range(step - loop.step_before_batch, 0, -1):  # one for each optimizer
            samples = -(-self._samples // left)
            self._samples -= samples
            training.position = position
            training.step(samples, step, passes.batches, passes.division.marks, passes.has_ended)
        interval = trainer.log_every_n_steps
        if loop.is_last or (interval and trainer.global_step % interval == 0):
            self._record(trainer)
            _log_team(trainer, training)
        if loop.is_last:
            self._close()

    def on_validation_end(self, trainer: Trainer, module: LightningModule) -> None:
        if not trainer.sanity_checking:
            self._record(trainer)

    def on_train_end(self, trainer: Trainer, module: LightningModule) -> None:
        self._record(trainer)
        self._close()
        for averaging in callbacks_of(trainer, "WeightAveraging"):
            if not averaging._average_model.n_averaged and self._loop and self._loop.has_skipped:
                averaging._average_model.update_parameters(module)  # it has the first weights

    def _end(self, trainer: Any) -> None:
        training, loop = self._training, self._loop
        assert training is not None and loop is not None
        if training.course.is_over and (summary := training.course.summary):
            counters.set_global_step(trainer, summary["global_step"])
        loop.monitors.end(loop.has_skipped)
        summary = {
            "step": counters.step_of(trainer),
            "global_step": trainer.global_step,
            "epoch": trainer.current_epoch,
            "metrics": loop.monitors.notes["metrics"],
        }
        training.end(loaders_of(trainer), summary)
        if math.isinf(training.peer.epsilon):  # a private site sends no weights without noise
            if callbacks_of(trainer, "WeightAveraging", "StochasticWeightAveraging"):
                training.share_model(loop.made_steps)
            loop.monitors.share(training)
        loop.monitors.close()
        self._release()

    def on_exception(self, trainer: Trainer, module: LightningModule, error: BaseException) -> None:
        if self._loop is not None and self._training is not None:
            self._training.release()
            self._training.peer.__exit__(type(error))
        self._release()

    def teardown(self, trainer: Trainer, pl_module: LightningModule, stage: str) -> None:
        if stage == "fit":
            self._release()

    def _release(self) -> None:
        self._replacements.close()
        self._loop = None

    def _record(self, trainer: Trainer) -> None:
        """Record the metrics that are new. Lightning keeps showing the last value of each."""
        metrics = dict(trainer.callback_metrics)  # on all ranks, since it may be a collective
        if self.peer is not None and (self.arguments.get("log") is not None or launched()):
            new = {
                name: value
                for name, value in metrics.items()
                if _address_of(value) != _address_of(self._recorded.get(name))
            }
            record_figures(self.peer.record, new)
            self._recorded = metrics

    def _close(self) -> None:
        assert self.peer is not None
        self.peer.close()


def _log_team(trainer: Any, training: Training) -> None:
    if trainer.loggers and (figures := training.team_figures()):
        for logger in trainer.loggers:
            logger.log_metrics(figures, step=trainer.fit_loop.epoch_loop._batches_that_stepped)


def _address_of(metric: Any) -> int:
    """What identifies a logged value. Lightning returns a new view of its tensor each time."""
    return metric.data_ptr() if hasattr(metric, "data_ptr") else id(metric)


def _move_to_front(callback: Callback, trainer: Any) -> None:
    """Make a callback the first, in a new list: the trainer is iterating over the present one."""
    trainer.callbacks = sorted(trainer.callbacks, key=lambda other: other is not callback)
