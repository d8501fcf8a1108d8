"""With manual optimization, lets the module's own counts keep their pace over skipped batches.

Such a module steps its optimizers and schedulers when it likes. So each skipped batch gets the mean
of the steps in the batches that the site has made. An epoch's last batch often has further ones.
"""

import contextlib
import math
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from healmpi.peer.integrations.trainers.lightning_names import is_instance
from healmpi.peer.training.model.steps.schedulers import counter_in


class ManualPace:
    """made: for other batches and for last ones, their number, their optimizers' steps, and the
    steps of each scheduler in them. It may come from before a restart.
    """

    def __init__(self, trainer: Any, made: list[list[int]] | None):
        self._trainer = trainer
        schedulers = [config.scheduler for config in trainer.lr_scheduler_configs]
        self._schedulers = [
            one
            for one in schedulers
            if hasattr(counter_in(one), "last_epoch") and not is_instance(one, "ReduceLROnPlateau")
        ]
        self.made = made or [[0] * len(self._counts()) for _ in range(2)]
        self._skipped = [0, 0]
        self._added = [0] * len(self._schedulers)

    def _counts(self) -> list[int]:
        steps = [counter_in(scheduler).last_epoch for scheduler in self._schedulers]
        return [0, self._trainer.global_step, *steps]

    def steps_in(self, batches: int) -> int:
        """Those of the optimizers. Before the first batch, each is taken to have one."""
        made, steps, *_ = map(sum, zip(*self.made, strict=True))
        return batches * steps // made if made else batches * len(self._trainer.optimizers)

    def measure(self, training_step: Callable[[], Any], is_extra: bool) -> Any:
        """Make a batch. An extra one moves no scheduler."""
        before = self._counts()
        with contextlib.ExitStack() as stack:
            for scheduler in self._schedulers if is_extra else ():
                stack.enter_context(patch.object(scheduler, "step", lambda *_: None))
            outputs = training_step()
        if not is_extra:
            made = self.made[self._trainer.is_last_batch]
            made[:] = [n + b - a for n, a, b in zip(made, before, self._counts(), strict=True)]
            made[0] += 1
            self._catch_up()
        return outputs

    def skip(self) -> None:
        self._skipped[self._trainer.is_last_batch] += 1
        self._catch_up()

    def _catch_up(self) -> None:
        others, lasts = self.made
        paces = [*zip(self._skipped, (others, lasts if lasts[0] else others), strict=True)]
        for index, scheduler in enumerate(self._schedulers):
            due = sum(skipped * made[2 + index] // max(1, made[0]) for skipped, made in paces)
            counter = counter_in(scheduler)
            last = getattr(counter, "total_steps", math.inf)  # OneCycleLR raises after that
            while self._added[index] < due and counter.last_epoch < last:
                scheduler.step()
                self._added[index] += 1
