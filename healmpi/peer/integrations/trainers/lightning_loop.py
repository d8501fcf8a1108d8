"""Runs the epochs of a Lightning trainer at the team's pace.

Lightning goes through all epochs and steps of its script, so its own loops call the epochs' hooks,
reload the data and step the schedulers, in the usual order. But a step that the team has already
made is *skipped*: it is counted, and has no batch. A site whose epochs are shorter than the team's
makes *extra* steps, which have a batch, and do not move the epoch or the schedulers.
"""

import contextlib
import math
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Any
from unittest.mock import patch

from healmpi.peer.integrations.trainers import lightning_counters as counters
from healmpi.peer.integrations.trainers.lightning_data import Passes, epochs_of
from healmpi.peer.integrations.trainers.lightning_manual import ManualPace
from healmpi.peer.integrations.trainers.lightning_monitors import Monitors
from healmpi.peer.integrations.trainers.lightning_names import callbacks_of
from healmpi.peer.integrations.trainers.training import Training
from healmpi.peer.training.model.steps.schedulers import before_first_step


class _Overtaken(Exception):
    """The team has already made the step that is about to begin."""


class _ReadsWeights(Exception):
    """The hook of a skipped epoch would use weights that belong to a later one."""


def last_epoch_of(trainer: Any) -> float:
    """The last that trains, from 0. SWA adds one, to run BatchNorm with its own weights."""
    for averaging in callbacks_of(trainer, "StochasticWeightAveraging"):
        return averaging.swa_end
    return trainer.max_epochs - 1 if trainer.max_epochs >= 0 else math.inf


class TeamLoop:
    """The epochs of one call of `fit`.

    - callback: it closes the peer. Lightning's finders run the loops without it
    - first_batch: of the first epoch
    - has_skipped, made_steps: in this call of `fit`
    - scheduled_step: the schedulers have been stepped up to this one
    """

    passes: Passes

    def __init__(self, trainer: Any, training: Training, callback: Any):
        self._trainer = trainer
        self._loop = trainer.fit_loop.epoch_loop
        self._training = training
        self._course = training.course
        self._callback = callback
        self.monitors = Monitors(trainer, training.course)
        self._pace = None
        if not trainer.lightning_module.automatic_optimization:
            self._pace = ManualPace(trainer, self.monitors.notes.get("pace"))
            self.monitors.notes["pace"] = self._pace.made
        self.first_batch = 0
        self.scheduled_step = 0
        self.has_skipped = False
        self.made_steps = 0
        self.epochs = epochs_of(trainer, training.follows_fastest)
        self._follows_epochs = training.follows_fastest and math.isfinite(self.epochs.batches)
        self._first_step = self.step_before_batch = self._step
        self._end = counters.max_steps_of(trainer)
        self._planned_steps = 0  # those that are made or skipped, and not extra
        self._trained_step: int | None = None  # the `global_step` after the site's last batch
        self._is_extra = False
        self._has_batch = self._has_skipped_step = False  # in this epoch
        self._is_unvalidated = False
        self._has_team_steps = False
        self._repeated_change: int | None = None
        self._stage = self._course.session.standing.number

    def plan(self) -> None:
        start, epochs = counters.counted_position(self._trainer), self.epochs
        count = last_epoch_of(self._trainer) + 1 - start.epoch
        is_shared = False
        if self._follows_epochs or epochs.limit is not None:
            left = count * epochs.steps - start.batches // epochs.accumulation if count > 0 else 0
            is_shared = self._follows_epochs and start.steps + left < self._end
            self._end = min(self._end, start.steps + left)
        # A stream's epochs have no length, but more of them must be a longer plan.
        is_unknown = math.isinf(self._end) and epochs.limit is not None
        self._training.plan(start.epoch + count if is_unknown else self._end, is_shared)

    @contextlib.contextmanager
    def in_place(self) -> Iterator[None]:
        """Inside, Lightning uses this loop."""
        replacements: list[tuple[Any, str, Any]] = [
            (self._loop, "run", self._run_epoch),
            (self._loop, "update_lr_schedulers", self._step_schedulers),
            (self._loop.manual_optimization, "run", self._optimize_manually),
            (self._trainer.strategy, "on_train_batch_start", self._before_forward),
            (self._trainer.fit_loop, "on_advance_end", self._end_epoch),
        ]
        with self.monitors.in_place(), contextlib.ExitStack() as stack:
            for owner, name, method in replacements:
                chosen = partial(self._choose, method, getattr(owner, name))
                stack.enter_context(patch.object(owner, name, chosen))
            yield

    def _choose(self, ours: Any, usual: Any, *arguments: Any, **named: Any) -> Any:
        trainer = self._trainer
        if self._callback in trainer.callbacks and trainer.current_epoch <= last_epoch_of(trainer):
            return ours(usual, *arguments, **named)
        return usual(*arguments, **named)

    # Where the site is, and where it should be.

    @property
    def _step(self) -> int:
        return counters.step_of(self._trainer)

    @cached_property
    def _summary(self) -> Any:
        """Only for a training that is over."""
        return self._course.summary

    @property
    def _goal(self) -> tuple[int, int]:
        """The step to which the site skips, and the epoch, unless that follows from the step."""
        course, training = self._course, self._training
        if course.is_over and self._summary:
            return self._summary["step"], self._summary["epoch"]
        if not self._callback.follow_team and not course.is_over:
            return 0, 0
        step = training.position.steps
        has_own_epochs = self.epochs.limit is not None and not course.is_over
        if course.change_at is not None and (step + 1 >= course.change_at or not has_own_epochs):
            step = course.change_at
        elif not has_own_epochs:
            step = training.peer.global_step if training.follows_fastest else training.peer.progress
        return step, training.position.epoch

    @property
    def _passes_epoch(self) -> bool:
        """Whether this is an epoch of the site's own, which it has made before a restart."""
        if self._follows_epochs or (self._has_batch and not self._course.is_over):
            return False
        return self._is_behind and self._trainer.current_epoch < self._goal[1]

    @property
    def _is_behind(self) -> bool:
        return self._step < self._goal[0]

    @property
    def is_last(self) -> bool:
        """Whether the training ends with the step that has just been made."""
        trainer = self._trainer
        ends_epochs = trainer.is_last_batch and trainer.current_epoch >= last_epoch_of(trainer)
        has_result = self._course.is_over and not self._is_behind
        return ends_epochs or has_result or self._step >= counters.max_steps_of(trainer)

    def _needs_extra_step(self) -> bool:
        """Whether the script's plan would otherwise be further than the team is in its own."""
        if not self._training.is_stretched:
            return False
        first = self._first_step
        due = (self._step + 1 - first) * (self._end - first) // (self._training.team_end - first)
        return due <= self._planned_steps

    # An epoch.

    def _run_epoch(self, _: Any, fetcher: Any) -> None:
        loop = self._loop
        loop.reset()
        loop.batch_progress.current.increment_by(self.first_batch)
        self.first_batch = 0
        fetcher._start_profiler = loop._on_before_fetch
        fetcher._stop_profiler = loop._on_after_fetch
        self._has_batch = self._has_skipped_step = False
        self.epochs = epochs_of(self._trainer, self._training.follows_fastest)
        self._follow_model()
        if self._is_behind:
            loop.on_iteration_done()  # Lightning has no validation to resume
        while not loop.done:
            try:
                if self._passes_epoch:
                    self._pass_epoch()
                elif self._is_behind:
                    self._skip_step()
                elif self._course.is_over:
                    break
                else:
                    self._train(fetcher)
            except StopIteration:
                self.passes.end()
                break
            finally:
                loop.on_iteration_done()
        if not self._follows_epochs or self.passes.batches >= self.epochs.batches:
            self.passes.end()  # Lightning may resume at an epoch's end, and fetch nothing

    def _follow_model(self) -> None:
        is_teams_step = self._training.follows_fastest and self.epochs.limit is None
        self._course.follow_model(self._step if is_teams_step else None)
        stage = self._course.session.standing.number
        if self._callback.follow_team and stage != self._stage:
            self._training.restore(self.epochs)  # it has its own position
        self._stage = stage

    def _end_epoch(self, usual: Callable[[], None]) -> None:
        trainer, epoch = self._trainer, self._trainer.current_epoch
        if self._has_batch or not (self._has_skipped_step or self._course.is_over):
            usual()
        else:
            self._end_skipped_epoch()
        if self._has_batch or self._has_its_model:
            self.monitors.note(ended_epoch=epoch)
        renews_statistics = epoch == last_epoch_of(trainer) < trainer.max_epochs - 1
        if self._course.is_over and not self._is_behind and not renews_statistics:
            raise StopIteration  # this ends `fit` also before `min_epochs`

    def _end_skipped_epoch(self) -> None:
        trainer = self._trainer
        module = trainer.lightning_module
        monitors = callbacks_of(trainer, "EarlyStopping", "Checkpoint")
        trainer.fit_loop.epoch_progress.increment_processed()
        module._current_fx_name = "on_train_epoch_end"
        others = [callback for callback in trainer.callbacks if callback not in monitors]
        hooks = [partial(callback.on_train_epoch_end, trainer, module) for callback in others]
        _replay([*hooks, module.on_train_epoch_end], module)
        trainer._logger_connector.reset_results()  # what they have logged sums up no batch
        if self._has_its_model:
            for callback in monitors:
                callback.on_train_epoch_end(trainer, module)
        module._current_fx_name = None
        if self.monitors.recall_plateaus():
            self._loop.update_lr_schedulers("epoch", update_plateau_schedulers=True)
        trainer.fit_loop.epoch_progress.increment_completed()

    # A step with a batch.

    def _train(self, fetcher: Any) -> None:
        loop, batches = self._loop, self._loop.batch_progress
        if self.passes.has_ended:
            done = self.passes.begin()
            if not self._follows_epochs:
                counters.set_count(batches.current, done)
        if batches.current.ready % self._trainer.accumulate_grad_batches == 0:
            self._is_extra = self._needs_extra_step()
        self.step_before_batch = self._step
        try:
            loop.advance(self.passes.source)
        except _Overtaken:
            batches.total.ready -= 1
            batches.current.ready -= 1
            batches.is_last_batch = False
            return
        self._has_batch = self._is_unvalidated = True
        self._trained_step = self._trainer.global_step
        self.made_steps += self._step - self.step_before_batch
        if not self._is_extra:
            self._planned_steps += self._step - self.step_before_batch
            loop.on_advance_end(fetcher)
            self._after_step(is_validated=self._is_validation_due())
        elif not loop._should_accumulate():
            self._undo_batches()
            loop._batches_that_stepped += 1

    def begin_batch(self) -> None:
        """Call this before all other hooks of a batch."""
        if self._follows_epochs:
            batches = self._loop.batch_progress
            is_last = batches.current.ready >= self._trainer.num_training_batches
            batches.is_last_batch = is_last and not self._is_extra

    def _before_forward(self, usual: Any, *arguments: Any) -> None:
        usual(*arguments)
        self._follow_model()
        if self._is_behind or self._course.is_over:
            raise _Overtaken
        change_at = self._course.change_at
        has_skipped_last = self._trained_step != self._trainer.global_step
        if has_skipped_last and change_at == self._step != self._repeated_change:
            # No hook has made the change, so the script makes it in the step before.
            self._repeated_change = change_at
            self._is_extra = True
            self._count_batch(-1)
            self.step_before_batch = self._step
            self.begin_batch()

    def _optimize_manually(self, usual: Any, arguments: Any) -> Any:
        assert self._pace is not None
        return self._pace.measure(partial(usual, arguments), self._is_extra)

    def _undo_batches(self) -> None:
        batches = self._loop.batch_progress.current
        accumulation = self._trainer.accumulate_grad_batches
        counters.set_count(batches, (batches.ready - 1) // accumulation * accumulation)

    def _step_schedulers(self, usual: Any, interval: str, update_plateau_schedulers: bool) -> None:
        if not self._is_extra and self._step > self.scheduled_step:
            usual(interval, update_plateau_schedulers)

    # Steps without a batch.

    def _pass_epoch(self) -> None:
        """Skip the rest of an own epoch. Those before a restart are taken to be equally long."""
        step, epoch = self._goal
        position = self._training.position
        if not self._course.is_over:
            step = position.steps - position.batches // self._trainer.accumulate_grad_batches
        steps = math.ceil((step - self._step) / (epoch - self._trainer.current_epoch))
        end = min(self._step + steps, counters.max_steps_of(self._trainer), self._goal[0])
        while self._step < end - 1:
            self._skip_step()
        self._skip_step(ends_epoch=True)

    def _skip_step(self, ends_epoch: bool = False) -> None:
        loop, epochs, before = self._loop, self.epochs, self._step
        batches = loop.batch_progress
        self._is_extra = self._needs_extra_step()
        self.has_skipped = self._has_skipped_step = True
        self._count_batch(1)
        batches.total.increment_by(epochs.accumulation - 1)
        if self._is_extra:
            return
        self._planned_steps += self._step - before
        self._has_team_steps |= self._step > self._training.position.steps
        own = batches.current.ready
        done = own // epochs.accumulation if self._follows_epochs else before % epochs.steps
        counters.set_count(
            batches.current, int(min((done + 1) * epochs.accumulation, epochs.batches))
        )
        batches.is_last_batch = batches.current.ready == epochs.batches and self._follows_epochs
        batches.is_last_batch |= ends_epoch
        with before_first_step():
            loop.update_lr_schedulers("step", update_plateau_schedulers=False)
            if self._pace and self._step > self.scheduled_step:
                self._pace.skip()
            if batches.is_last_batch:
                loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)
        if not self._follows_epochs and not ends_epoch:
            counters.set_count(batches.current, own)
        self._after_skipped_step(ends_epoch)

    def _count_batch(self, count: int) -> None:
        """Add 1 or -1 to the batches, and their steps to `global_step`."""
        trainer, batches = self._trainer, self._loop.batch_progress.total
        steps_in = self._pace.steps_in if self._pace else int
        rise = steps_in(batches.processed + count) - steps_in(batches.processed)
        counters.set_global_step(trainer, trainer.global_step + rise)
        batches.increment_by(count)
        self._loop._batches_that_stepped += count

    @property
    def _has_its_model(self) -> bool:
        """Whether the model is that of the present step, and not of a later one."""
        return self.is_last or not self._is_behind

    def _is_validation_due(self) -> bool:
        return self._loop._should_check_val_fx(self._trainer.fit_loop._data_fetcher)

    def _after_skipped_step(self, ends_epoch: bool) -> None:
        """Do what is due, if the site has something new to show."""
        trainer, loop = self._trainer, self._loop
        if self.is_last:
            self._callback._close()
        is_due = False
        if self._is_unvalidated or self._has_its_model:
            loop._batches_that_stepped -= 1  # as in a step that is made
            self.monitors.end_skipped_step(self._trained_step, self.is_last)
            if self._has_batch:
                trainer._logger_connector.update_train_step_metrics()
            has_moved = self._follows_epochs or trainer.check_val_every_n_epoch is None
            is_due = ends_epoch or (has_moved and self._is_validation_due())
            if is_due:
                self._validate()
            loop._batches_that_stepped += 1
        self._after_step(is_validated=is_due)

    def _after_step(self, is_validated: bool) -> None:
        has_own_intervals = self._has_team_steps and not self._follows_epochs
        if is_validated:
            self._is_unvalidated = False
        elif has_own_intervals and self.is_last:
            self._validate()
        has_pace = self._pace is not None and sum(made[0] for made in self._pace.made) == 1
        self.monitors.end_step(self._has_batch, is_validated, has_pace and self._has_batch)

    def _validate(self) -> None:
        trainer = self._trainer
        if self._loop._should_check_val_epoch() and not self.monitors.has_validated:
            is_first_batch = trainer._logger_connector._first_loop_iter
            trainer.validating = True
            self._loop.val_loop.run()
            trainer.training = True
            trainer._logger_connector._first_loop_iter = is_first_batch


def _replay(hooks: list[Callable[[], None]], module: Any) -> None:
    """Call a skipped epoch's last hooks, as far as they need neither its batches nor its weights.

    So they can freeze a layer or set a rate, but cannot overwrite the epoch's files.
    """

    def refuse(*_: Any) -> None:
        raise _ReadsWeights

    with contextlib.ExitStack() as stack:
        for part in module.modules():
            stack.enter_context(part.register_state_dict_pre_hook(refuse))
            stack.enter_context(part.register_forward_pre_hook(refuse))
        for hook in hooks:
            with contextlib.suppress(Exception):  # also that of a mean over no batches
                hook()
