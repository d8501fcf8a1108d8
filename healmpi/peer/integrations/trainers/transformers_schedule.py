"""Leads a Hugging Face Trainer through the team's steps, whoever makes them.

Its scheduler, intervals, end and callbacks see each step once: also one that others have made, and
also if the site makes several for it. Steps that came before the start are skipped without a word.
Of the logs, evaluations and saves that fall due in a jump, only the last of each kind is made.
"""

import contextlib
import copy
import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from unittest.mock import patch

from transformers import TrainerControl
from transformers.trainer_callback import DefaultFlowCallback

from healmpi.peer.integrations.trainers.training import Training
from healmpi.peer.integrations.trainers.transformers_data import TrainerData
from healmpi.peer.integrations.trainers.transformers_notes import METRIC_SCHEDULERS, TrainerNotes
from healmpi.peer.training.model.steps.schedulers import before_first_step


def obstacle_of(trainer: Any) -> str:
    """Why this Trainer cannot skip steps, or ''."""
    if not (hasattr(trainer, "_run_epoch") and hasattr(trainer, "_initial_global_step")):
        return "its transformers is older than 5.27"
    if is_layerwise(trainer.lr_scheduler):
        return "a layer-wise optimizer hides its schedulers"
    return ""


def is_layerwise(scheduler: Any) -> bool:
    """With layer-wise GaLore or APOLLO, the Trainer's optimizer and scheduler are placeholders."""
    return type(scheduler).__name__ == "LayerWiseDummyScheduler"


class TrainerSchedule:
    """The steps of one call of `train`. Its public methods stand in for the Trainer's.

    - follows: whether `global_step` counts the team's steps
    - find_first_step: restores the site's position, and returns the step at which it goes on
    - close: closes the peer
    """

    def __init__(
        self,
        trainer: Any,
        training: Training,
        data: TrainerData,
        notes: TrainerNotes,
        follows: bool,
        find_first_step: Callable[[], int],
        close: Callable[[], None],
    ):
        self._trainer = trainer
        self._state = trainer.state
        self._training = training
        self._course = training.course
        self._data = data
        self._notes = notes
        self._follows = follows
        self._find_first_step = find_first_step
        self._close = close
        self._call_event = trainer.callback_handler.call_event
        self._log_save_evaluate = trainer._maybe_log_save_evaluate
        self._do_what_is_due: Callable[[], None] = lambda: None
        self._held_scheduler = contextlib.ExitStack()
        self._first_step = 0
        self._scheduled = 0  # the steps that the scheduler has had before this call
        self._has_caught_up = False
        self._missed_change: int | None = None  # one that no callback has repeated
        self._has_left_own_steps = False  # `global_step` no longer counts the site's batches
        self._is_held = False  # the present step does not count
        self._in_epoch = False  # as the callbacks have been told
        self._in_step = False

    @property
    def _last_step(self) -> int:
        return self._notes.last_step if self._course.is_over else self._state.max_steps

    @property
    def _goal(self) -> int:
        if self._course.is_over:
            return self._last_step
        step = self._training.team_step if self._follows else self._first_step
        return min(step, self._last_step)

    @property
    def _has_team_epochs(self) -> bool:
        """Whether an epoch is a number of the team's steps, and no longer a pass over the loader."""
        has_length = math.isfinite(self._data.epochs.steps)
        return self._has_left_own_steps and self._training.follows_fastest and has_length

    # The start.

    def start(self, first_step: int, scheduled: int) -> None:
        """scheduled: the steps that the scheduler has had before the training began again."""
        state = self._state
        self._first_step = first_step
        self._scheduled = max(scheduled, state.global_step)
        if self._follows and self._course.change_at is not None:
            self._has_left_own_steps = True
            self._jump_to(min(state.global_step, self._goal))  # the script must repeat its change
        self._skip()

    def _skip(self) -> None:
        """Go to the goal, or to the step before it if a kill has cut off what was due there."""
        goal = self._goal
        is_due = any(goal % steps == 0 for steps in self._intervals("eval", "save"))
        is_due &= self._training.position.steps > 0
        is_cut_off = (is_due or goal == self._last_step) and goal > self._notes.done_step
        is_cut_off |= self._course.change_at is not None and not self._follows
        self._has_left_own_steps |= self._follows and goal != self._training.position.steps
        while self._state.global_step < goal - is_cut_off:
            self._in_epoch = self._in_step = False
            self._count_step()

    def catch_up(self) -> None:
        """The rest of `start`, once all callbacks have heard that the training begins."""
        if not self._has_caught_up:
            self._follow_team()
            self._has_caught_up = True
            self._missed_change = self._course.change_at

    def run_epochs(self, run_epoch: Callable[..., None], **given: Any) -> None:
        """Stands in for `_run_epoch`, and runs all epochs that are left."""
        trainer = self._trainer
        names = "model", "trial", "epoch", "ignore_keys_for_eval", "start_time"
        arguments = [given[name] for name in names]
        self._do_what_is_due = partial(self._log_save_evaluate, trainer._tr_loss, None, *arguments)
        self.catch_up()
        if trainer.control.should_training_stop:
            self._end_epoch()
            self._report()
        checkpoint = given["resume_from_checkpoint"]
        while not trainer.control.should_training_stop:
            trainer.control.should_epoch_stop = False
            self._data.begin_epoch()
            self._begin_epoch()
            run_epoch(**self._data.arguments_of_epoch(given, checkpoint))
            checkpoint = None
            is_last_pass = self._data.epoch + 1 >= self._state.num_train_epochs
            trainer.control.should_training_stop |= is_last_pass and not self._has_left_own_steps

    def evaluate(self, evaluate: Callable[..., Any], *arguments: Any, **more: Any) -> Any:
        """Stands in for `_evaluate`. A restart does not repeat that of `eval_on_start`."""
        is_repeated = more.get("skip_scheduler") and self._notes.is_restored
        return {} if is_repeated else evaluate(*arguments, **more)

    def load_rng_state(self, load: Callable[[str], None], checkpoint: str | None) -> None:
        """Stands in for `_load_rng_state`. The checkpoint may be that of another site."""
        if checkpoint and self._course.keeps_generators:
            load(checkpoint)

    # The site's own steps.

    def call_event(self, event: str, *arguments: Any, **objects: Any) -> TrainerControl:
        """Stands in for that method of the handler, through which all callbacks are called."""
        trainer = self._trainer
        if event == "on_epoch_begin":
            if not hasattr(trainer, "_run_epoch"):
                self._data.begin_epoch()
                self._begin_epoch()
        elif event == "on_step_begin":
            self._begin_step()
        elif event == "on_step_end":
            self._end_own_step()
        elif event == "on_epoch_end":
            if trainer.control.should_training_stop or not self._has_team_epochs:
                self._end_epoch()
        else:
            control = self._call_event(event, *arguments, **objects)
            if event == "on_optimizer_step":
                self._hold_step()
            elif event == "on_evaluate" and control.should_training_stop:
                self._close()
            return control
        return trainer.control

    def _hold_step(self) -> None:
        """Keep the Trainer from stepping its scheduler, if the team's step may stay as it is."""
        is_repeated = self._state.global_step < self._scheduled
        self._is_held = self._follows and (self._training.is_stretched or is_repeated)
        if self._is_held:
            still = copy.copy(self._trainer.lr_scheduler)
            still.step = lambda: None
            self._held_scheduler.enter_context(patch.object(self._trainer, "lr_scheduler", still))

    def _end_own_step(self) -> None:
        state = self._state
        self._held_scheduler.close()
        self._data.step(state)
        has_moved = self._follows and (self._is_held or self._goal > state.global_step)
        if has_moved or self._data.division.has_dropped:
            self._has_left_own_steps = True
        if self._is_held:
            self._jump_to(state.global_step - 1)
        else:
            self._set_epoch()
            self._end_step()

    def log_save_evaluate(self, do: Callable[..., None], *arguments: Any, **more: Any) -> None:
        """Stands in for `_maybe_log_save_evaluate`, which comes after each step and each epoch."""
        self._do_what_is_due = partial(do, *arguments, **more)
        self._finish_step()
        if self._missed_change not in (None, self._course.change_at):
            self._missed_change = self._course.change_at
            self._skip()
        self._follow_team()

    # The steps of others.

    def _follow_team(self) -> None:
        trainer = self._trainer
        peer = self._training.peer
        self._walk()
        while (change_at := self._course.change_at) is not None:
            if trainer.control.should_training_stop:
                break
            if self._follows and peer.global_step < change_at:
                peer.step(self._data.samples)  # the peer only counts it
            else:
                self._begin_step()
                if self._course.change_at == change_at:
                    break  # no callback has made the change, so it needs a real step
            self._walk()
        if self._state.global_step >= self._last_step or self._notes.has_stopped:
            trainer.control.should_training_stop = True

    def _walk(self) -> None:
        trainer = self._trainer
        while self._state.global_step < self._goal and not trainer.control.should_training_stop:
            if self._in_step:
                self._count_step()
                self._end_step()
                self._finish_step()
            else:
                self._begin_step()

    def _count_step(self) -> None:
        scheduler = self._trainer.lr_scheduler
        self._jump_to(self._state.global_step + 1)
        counts_steps = not isinstance(scheduler, METRIC_SCHEDULERS)
        if counts_steps and self._state.global_step > self._scheduled:
            with before_first_step():
                scheduler.step()

    def _jump_to(self, step: int) -> None:
        # The Trainer divides its sums of losses by the steps since these two.
        attributes = vars(self._trainer)
        for name in {"_globalstep_last_logged", "_initial_global_step"} & attributes.keys():
            attributes[name] += step - self._state.global_step
        self._state.global_step = step
        self._set_epoch()

    def _set_epoch(self) -> None:
        if self._has_team_epochs:
            self._state.epoch = self._state.global_step / self._data.epochs.steps

    # What the callbacks are told.

    def _begin_epoch(self) -> None:
        if not self._in_epoch:
            self._in_epoch = True
            self._tell("on_epoch_begin")

    def _begin_step(self) -> None:
        self._begin_epoch()
        if not self._in_step:
            self._in_step = True
            self._tell("on_step_begin")
        change_at = self._course.change_at
        self._training.follow_model(self._state.global_step)
        if change_at not in (None, self._course.change_at) and not self._has_caught_up:
            self._first_step = self._find_first_step()  # the next stage has its own position
            self._skip()

    def _end_step(self) -> None:
        self._in_step = False
        if self._state.global_step >= self._last_step:
            self._trainer.control.should_training_stop = True
        self._tell("on_step_end")

    def _finish_step(self) -> None:
        self._report()
        if self._has_team_epochs:
            ends_epoch = self._state.global_step % self._data.epochs.steps == 0
        else:  # the Trainer ends its own passes, unless a kill has cut that off
            position = self._training.position
            ends_epoch = not self._has_caught_up and position.steps > 0 and not position.batches
        if ends_epoch and not self._in_step:
            self._end_epoch()
            self._report()

    def _end_epoch(self) -> None:
        if self._in_epoch:
            self._in_epoch = False
            self._tell("on_epoch_end")

    def _tell(self, event: str) -> None:
        trainer = self._trainer
        with contextlib.ExitStack() as silenced:
            if event.endswith("_end") and trainer.control.should_training_stop:
                self._close()  # now, since a callback may put other weights into the model
            if event.endswith("_end") and not self._may_be_due():
                for one in trainer.callback_handler.callbacks:
                    if isinstance(one, DefaultFlowCallback):
                        silenced.enter_context(patch.object(one, event, lambda *_, **__: None))
            trainer.control = self._call_event(event, trainer.args, self._state, trainer.control)

    # Logs, evaluations and saves.

    def _may_be_due(self) -> bool:
        step = self._state.global_step
        goal = self._goal
        if step <= self._notes.done_step:
            return False
        if step >= goal or self._trainer.control.should_training_stop:
            return True
        intervals = self._intervals("logging", "eval", "save")
        return goal < self._last_step and any(step == goal - goal % steps for steps in intervals)

    def _intervals(self, *actions: str) -> Iterator[float]:
        for action in actions:
            strategy = getattr(self._trainer.args, f"{action}_strategy")
            if strategy == "steps" and getattr(self._state, f"{action}_steps"):
                yield getattr(self._state, f"{action}_steps")
            elif strategy == "epoch":
                yield self._data.epochs.steps

    def _report(self) -> None:
        control = self._trainer.control
        is_due = control.should_evaluate or control.should_save
        was_stopped = control.should_training_stop
        self._do_what_is_due()
        if is_due:
            is_stopped = self._trainer.control.should_training_stop
            self._notes.has_stopped |= is_stopped and not was_stopped
            self._notes.keep(max(self._state.global_step, self._notes.done_step))
