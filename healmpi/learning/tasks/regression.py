"""Regression: each sample has one or several numbers."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.datasets import census
from healmpi.datasets.targets import NUMBERS
from healmpi.learning.task import Score, Task, refuse_data
from healmpi.settings import Section, option

if TYPE_CHECKING:
    import torch

    from healmpi.datasets.data import Dataset


class Regression(Task):
    """Numbers: mean squared error, R2 (coefficient of determination).

    With several targets per sample, the scores are averaged over the targets. The network learns
    scaled targets, but `loss` and `measure` get predictions and targets in the unit of the data.
    """

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'regression'."""

        title: ClassVar[str] = "task"
        scale_targets: bool = option(
            True,
            "'regression': train on targets with mean 0 and standard deviation 1. Scores are computed "
            "on the unscaled targets.",
        )

    name: ClassVar[str] = "regression"
    targets: ClassVar[str] = NUMBERS
    scores = (Score("r2"), Score("rmse", higher_is_better=False))
    settings: Settings

    def prepare(self, data: Dataset) -> None:
        if data.train_y.dtype != np.float32 or data.train_y.ndim < 2:
            raise refuse_data(self, data, "numbers as targets")
        train = data.train_y.astype(np.float64)
        known = data.census
        self._variance = (
            known.test_variance if known else data.test_y.astype(np.float64).var(axis=0)
        )
        if not self.settings.scale_targets:
            self._scale_by(np.zeros(train.shape[1:]), np.ones(train.shape[1:]))
        elif known:
            self._scale_by(known.target_mean, known.target_std)
        elif data.sites and data.owners is not None:
            mean, variance = census.moments(data.peers, "sums of targets", train, data.owners)
            self._scale_by(mean, np.sqrt(variance))
        else:
            self._scale_by(train.mean(axis=0), train.std(axis=0))

    def for_own_tests(self, data: Dataset, rows: np.ndarray) -> Task | None:
        """R2 compares with the variance of the node's own targets. A single one has none."""
        if len(rows) < 2 and self.scores[0].name == "r2":
            return None
        if type(self).prepare is not Regression.prepare:
            return super().for_own_tests(data, rows)
        own = copy.copy(self)
        own._variance = data.test_y[rows].astype(np.float64).var(axis=0)
        return own

    def adopt(self, facts: Mapping[str, Any]) -> None:
        mean, deviation = (np.array(facts.get(name, ())) for name in ("target_mean", "target_std"))
        if self.settings.scale_targets and mean.shape == deviation.shape == self.mean.shape:
            self._scale_by(mean, deviation)

    def _scale_by(self, mean: np.ndarray, deviation: np.ndarray) -> None:
        import torch

        self.mean, self.deviation = mean, np.where(deviation > 0, deviation, 1.0)
        self._scales = [
            torch.tensor(one, dtype=torch.float32) for one in (self.mean, self.deviation)
        ]

    def facts(self) -> dict[str, Any]:
        """A prediction is the output of the network times `target_std`, plus `target_mean`."""
        return {"target_mean": self.mean.tolist(), "target_std": self.deviation.tolist()}

    def predictions(self, outputs: torch.Tensor) -> torch.Tensor:
        """The outputs in the unit of the targets, as `loss` and `measure` get them."""
        mean, deviation = (one.to(outputs.device) for one in self._scales)
        return outputs * deviation + mean

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        from torch.nn.functional import mse_loss

        errors = (outputs - targets) / self._scales[1].to(outputs.device)
        return mse_loss(errors, errors.new_zeros(errors.shape))

    def measure(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        return {"squared_error": (outputs - targets).double().square().mean(0)}

    def evaluate(self, means: Mapping[str, np.ndarray]) -> dict[str, float]:
        """The scores: R2 = 1 - mean squared error / variance of the test targets."""
        errors = means["squared_error"]
        # A constant target cannot be explained. By convention R2 is then 0, or 1 if the error is 0.
        known = self._variance > 0
        shares = np.divide(errors, self._variance, out=(errors > 0).astype(float), where=known)
        return {"r2": float((1 - shares).mean()), "rmse": float(np.sqrt(errors).mean())}
