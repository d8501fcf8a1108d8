"""Keeps a Trainer's best checkpoint, early stopping and log history over a restart.

They are noted after each evaluation and save, so they may be newer than the peer's checkpoint.
Nothing is evaluated or saved again up to that step. So no patience counts twice, and the best
checkpoint keeps the weights that have earned its metric.
"""

import json
import math
import os
from typing import Any

from torch.optim.lr_scheduler import ReduceLROnPlateau
from transformers import optimization

from healmpi.peer.integrations.trainers.training import Training

METRIC_SCHEDULERS = ReduceLROnPlateau, getattr(optimization, "GreedyLR", ReduceLROnPlateau)

BEST_FIELDS = "best_metric", "best_global_step", "best_model_checkpoint"
FIELDS = *BEST_FIELDS, "log_history", "total_flos", "num_input_tokens_seen"
"""Of the TrainerState."""


class TrainerNotes:
    """Making it restores what has been noted, unless the Trainer has resumed from a later step.

    - first_step: where the site goes on
    - done_step: up to which all evaluations and saves have been made
    - has_stopped: an evaluation has stopped the training
    """

    def __init__(self, trainer: Any, training: Training, first_step: int):
        self._trainer = trainer
        self._state = trainer.state
        self._course = training.course
        self._exchange = training.exchange
        self._noted: dict[str, Any] = json.loads(self._course.notes or "{}")
        self.done_step = self._state.global_step
        self.has_stopped = False
        self.is_restored = False
        if not self._noted:
            if training.peer.position:  # what it has done before is unknown
                self.done_step = max(self.done_step, first_step)
            self.keep(self.done_step)
        elif self._noted["step"] >= self._state.global_step:
            self._restore()

    def _restore(self) -> None:
        noted = self._noted
        self.done_step = noted["step"]
        self.is_restored = self.done_step > 0
        self.has_stopped = noted["has_stopped"] and self._has_no_longer_plan
        vars(self._state).update(noted["state"])
        for callback in self._callbacks_with_states():
            vars(callback).update(noted["callbacks"].get(type(callback).__name__, {}))
        best = self._state.best_model_checkpoint
        is_lost, *_ = self._exchange(best is not None and not os.path.isdir(best))
        if is_lost and not self._has_noted_end:
            vars(self._state).update(dict.fromkeys(BEST_FIELDS))
        if isinstance(self._trainer.lr_scheduler, METRIC_SCHEDULERS):
            name = "eval_" + self._trainer.args.metric_for_best_model.removeprefix("eval_")
            for row in self._state.log_history:
                if name in row and row["step"] > self._state.global_step:
                    self._trainer.lr_scheduler.step(row[name])

    def _callbacks_with_states(self) -> list[Any]:
        """Such as EarlyStoppingCallback."""
        callbacks = self._trainer.callback_handler.callbacks
        return [one for one in callbacks if hasattr(one, "from_state")]

    def keep(self, step: int, has_ended: bool = False) -> None:
        state = self._state
        callbacks = self._callbacks_with_states()
        noted = {
            "step": step,
            "max_steps": state.max_steps,
            "has_stopped": self.has_stopped,
            "has_ended": has_ended,
            "state": {name: getattr(state, name, None) for name in FIELDS},
            "callbacks": {
                type(one).__name__: one.state().get("attributes", {}) for one in callbacks
            },
        }
        self._course.keep_notes(json.dumps(noted, default=_plain))  # a text can hold NaN

    # A training that is over.

    @property
    def _has_no_longer_plan(self) -> bool:
        return self._state.max_steps <= self._noted.get("max_steps", 0)

    @property
    def _has_noted_end(self) -> bool:
        return self._has_no_longer_plan and self._noted["has_ended"]

    @property
    def has_ended(self) -> bool:
        """Whether this machine has seen the training to its end before."""
        return self._course.is_over and self._has_noted_end

    @property
    def last_step(self) -> int:
        """Of a training that is over. Early stopping may have ended it, here or elsewhere."""
        end = self._state.max_steps
        if self.has_ended or self.has_stopped:
            return min(self.done_step, end)
        return round(end * (self._course.summary or {}).get("share", 1))

    def summary(self) -> dict[str, Any]:
        """How the training has ended, also for machines that come later."""
        state = self._state
        last = state.log_history[-1] if state.log_history else {}
        metrics = {name: value for name, value in last.items() if isinstance(value, float | int)}
        return {
            "share": min(1, state.global_step / state.max_steps),
            "metrics": {
                name: value
                for name, value in metrics.items()
                if name != "step" and math.isfinite(value)
            },
        }


def _plain(value: Any) -> Any:
    return value.tolist() if hasattr(value, "tolist") else str(value)
