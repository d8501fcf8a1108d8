"""Keeps what Lightning has concluded from its metrics over a restart.

That is the best checkpoints, the patience of early stopping, and what a plateau scheduler was told.
The notes are often newer than the peer's checkpoint. While the site makes those steps again, a
callback that has judged them stays silent.
"""

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Any
from unittest.mock import patch

import torch

from healmpi.peer.integrations.trainers.lightning_best import share_best
from healmpi.peer.integrations.trainers.lightning_counters import step_of
from healmpi.peer.integrations.trainers.lightning_names import callbacks_of
from healmpi.peer.integrations.trainers.training import Training
from healmpi.peer.stages.course import Course

SAVED = ("_last_global_step_saved", "_last_checkpoint_saved")
"""What ModelCheckpoint needs beside its `state_dict`, to save nothing twice."""

_STAND_INS: set[str] = set()
"""The files that were written again for an ended training, since a later one had deleted them."""


class Monitors:
    """Those of one call of `fit`. All ranks make the same calls.

    - notes: a value for JSON, to which others may add
    """

    def __init__(self, trainer: Any, course: Course):
        self._trainer = trainer
        self._course = course
        self._checkpoints = callbacks_of(trainer, "ModelCheckpoint")
        self._stoppers = callbacks_of(trainer, "EarlyStopping")
        self._is_new = course.notes is None
        self.notes: dict[str, Any] = course.notes or {
            "callbacks": {},  # the state of each, and the last step that has changed it
            "metrics": {},
            "plateaus": {},  # the metrics that they follow, for each epoch
            "validations": 0,
            "validated": -1,  # the step of the last
            "stop": None,  # the step of an early stop
            "has_ended": False,
        }
        self._judged: dict[str, int] = {}  # the last step of each callback before the restart
        self._validated = self.notes["validated"]
        self._has_batch = False
        trainer.callback_metrics.update(_decoded(self.notes["metrics"]))
        for callback in (*self._checkpoints, *self._stoppers):
            if callback.state_key in self.notes["callbacks"]:
                self._restore(callback, **self.notes["callbacks"][callback.state_key])
            else:
                self.notes["callbacks"][callback.state_key] = {
                    "step": -1,
                    "state": _state(callback),
                }

    def _restore(self, callback: Any, step: int, state: dict[str, Any]) -> None:
        state = _decoded(state)
        if callback in self._checkpoints:
            best = state["best_model_path"]
            if step < 0 or not (self.notes["has_ended"] or self._exists(callback, best)):
                return
            if callback.best_model_path in _STAND_INS - {best, *state["best_k_models"]}:
                self._trainer.strategy.remove_checkpoint(callback.best_model_path)
            callback.dirpath = state["dirpath"]  # a logger has given this start another one
            vars(callback).update({name: state[name] for name in SAVED})
        callback.load_state_dict(state)
        self._judged[callback.state_key] = step

    def _exists(self, checkpoint: Any, path: str) -> bool:
        return not path or checkpoint.file_exists(path, self._trainer)

    @contextlib.contextmanager
    def in_place(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for callbacks, name in (
                (self._checkpoints, "_should_skip_saving_checkpoint"),
                (self._stoppers, "_should_skip_check"),
            ):
                for callback in callbacks:
                    is_silent = partial(self._is_silent, callback, getattr(callback, name))
                    stack.enter_context(patch.object(callback, name, is_silent))
            for callback in self._checkpoints:
                remove = partial(self._remove, callback, callback._remove_checkpoint)
                stack.enter_context(patch.object(callback, "_remove_checkpoint", remove))
            yield

    def _is_silent(self, callback: Any, usual: Any, trainer: Any) -> bool:
        has_judged = step_of(trainer) <= self._judged.get(callback.state_key, -1)
        if has_judged or self._has_ended or usual(trainer):
            return True
        return not self._has_batch and callback.monitor not in (None, *trainer.callback_metrics)

    def _remove(self, checkpoint: Any, usual: Any, trainer: Any, path: str) -> None:
        """The notes must not name a deleted file, even if the process is killed."""
        self._note_state(checkpoint, step_of(trainer) - 1)  # it may yet save its last one
        self._course.keep_notes(self.notes)
        usual(trainer, path)

    @property
    def _has_ended(self) -> bool:
        return self.notes["has_ended"] and self._course.is_over

    @property
    def has_validated(self) -> bool:
        """Whether the site has validated this step before a restart."""
        return self._has_ended or step_of(self._trainer) <= self._validated

    def end_skipped_step(self, trained_step: int | None, is_last: bool) -> None:
        """Save the checkpoints that are due, unless they have the site's last step already."""
        trainer = self._trainer
        if is_last and self._course.is_over and (summary := self._course.summary):
            trainer.callback_metrics.update(_decoded(summary["metrics"] | self.notes["metrics"]))
        for checkpoint in self._checkpoints:
            if is_last or checkpoint._last_global_step_saved < (trained_step or 0):
                checkpoint.on_train_batch_end(trainer, trainer.lightning_module, None, None, 0)

    def end_step(self, has_batch: bool, is_validated: bool, has_news: bool) -> None:
        trainer = self._trainer
        self._has_batch |= has_batch
        if is_validated and step_of(trainer) > self.notes["validated"] and not self._has_ended:
            self.notes["validated"] = step_of(trainer)
            self.notes["validations"] += 1
        has_saved = any(
            one._last_global_step_saved == trainer.global_step for one in self._checkpoints
        )
        if is_validated or has_saved or has_news:
            self.note()
        if self.notes["stop"] is not None and step_of(trainer) >= self.notes["stop"]:
            trainer.should_stop = True

    def recall_plateaus(self) -> bool:
        """Show the plateau schedulers the metrics of a skipped epoch, if the site has had them."""
        metrics = self.notes["plateaus"].get(str(self._trainer.current_epoch), {})
        self._trainer.callback_metrics.update(_decoded(metrics))
        return bool(metrics)

    def note(self, ended_epoch: int | None = None) -> None:
        trainer, notes = self._trainer, self.notes
        if self._has_ended:
            return
        for callback in (*self._checkpoints, *self._stoppers):
            self._note_state(callback, step_of(trainer))
        metrics = trainer.callback_metrics.items()
        notes["metrics"] = _encoded({name: value for name, value in metrics if _is_number(value)})
        names = {one.monitor for one in trainer.lr_scheduler_configs if one.reduce_on_plateau}
        if ended_epoch is not None and names and names <= notes["metrics"].keys():
            notes["plateaus"][str(ended_epoch)] = {name: notes["metrics"][name] for name in names}
        if trainer.should_stop and notes["stop"] is None:
            notes["stop"] = step_of(trainer)
        notes["has_ended"] = False
        self._course.keep_notes(notes)

    def _note_state(self, callback: Any, step: int) -> None:
        noted, state = self.notes["callbacks"][callback.state_key], _state(callback)
        has_saved = state.get(SAVED[0]) == self._trainer.global_step > 0
        if state != noted["state"] or has_saved:
            noted.update(step=max(step, noted["step"]), state=state)

    def end(self, has_skipped: bool) -> None:
        """Call this after the other callbacks' `on_train_end`. Scripts load their best checkpoint."""
        trainer = self._trainer
        for checkpoint in self._checkpoints if has_skipped else ():
            lacks_best = checkpoint.save_top_k and not checkpoint.best_model_path
            if lacks_best and self._is_new and not self._has_batch:
                metrics = checkpoint._monitor_candidates(trainer)
                checkpoint._save_none_monitor_checkpoint(trainer, metrics)
        for checkpoint in self._checkpoints:
            for path in checkpoint.best_model_path, checkpoint.last_model_path:
                if not self._exists(checkpoint, path):
                    trainer.save_checkpoint(path, checkpoint.save_weights_only)
                    _STAND_INS.add(path)
        self.note()

    def share(self, training: Training) -> None:
        """After the training's end, give all sites the best checkpoint of each metric."""
        for checkpoint in self._checkpoints:
            if checkpoint.monitor is not None and checkpoint.save_top_k:
                path = checkpoint.best_model_path
                writes = not self._has_ended or path in _STAND_INS
                share_best(self._trainer, training, path, self.notes["validations"], writes)

    def close(self) -> None:
        self._course.keep_notes(self.notes | {"has_ended": True})


def _state(callback: Any) -> dict[str, Any]:
    saved = {name: getattr(callback, name) for name in SAVED if hasattr(callback, name)}
    return _encoded(callback.state_dict() | saved)


def _is_number(metric: Any) -> bool:
    return isinstance(metric, torch.Tensor) and metric.numel() == 1


def _encoded(value: Any) -> Any:
    """For JSON, which has no tensors and no infinity."""
    if isinstance(value, torch.Tensor):
        return [str(value.dtype).removeprefix("torch."), repr(float(value.detach()))]
    if isinstance(value, dict):
        return {name: _encoded(part) for name, part in value.items()}
    return value if isinstance(value, int | float | None) else str(value)


def _decoded(value: Any) -> Any:
    if isinstance(value, list):
        return torch.tensor(float(value[1]), dtype=torch.float64).to(getattr(torch, value[0]))
    if isinstance(value, dict):
        return {name: _decoded(part) for name, part in value.items()}
    return value
