"""Classification: each sample belongs to one class."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.datasets.targets import CLASSES
from healmpi.learning.class_scores import AUC, MACRO_F1, WithClassScores, auc, macro_f1
from healmpi.learning.task import Score, refuse_data

if TYPE_CHECKING:
    import torch

    from healmpi.datasets.data import Dataset


class Classification(WithClassScores):
    """One class for each sample: cross entropy, accuracy."""

    name: ClassVar[str] = "classification"
    targets: ClassVar[str] = CLASSES
    scores = (Score("accuracy"),)

    @property
    def is_classification(self) -> bool:
        """True unless predictions, loss or scores are other ones (an optimizer is fine)."""
        names = ("predictions", "loss", "measure", "evaluate")
        is_same = (getattr(type(self), name) is getattr(Classification, name) for name in names)
        return self.scores is Classification.scores and all(is_same)

    def prepare(self, data: Dataset) -> None:
        if not data.has_classes:
            raise refuse_data(self, data, "one class for each sample")
        super().prepare(data)

    def output_shape(self, data: Dataset) -> tuple[int, ...]:
        return (data.classes,)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        from torch.nn.functional import cross_entropy

        return cross_entropy(outputs, targets)

    def measure(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        chosen = outputs.argmax(1)
        found: dict[str, Any] = {"accuracy": (chosen == targets).double().mean()}
        classes = np.arange(outputs.shape[1])
        if AUC in self.scores:
            found[AUC.name] = auc(_ratings(outputs), _flags(targets, classes))
        if MACRO_F1 in self.scores:
            found[MACRO_F1.name] = macro_f1(_flags(chosen, classes), _flags(targets, classes))
        return found


def _flags(labels: torch.Tensor, classes: np.ndarray) -> np.ndarray:
    return labels.cpu().numpy()[:, None] == classes


def _ratings(logits: torch.Tensor) -> np.ndarray:
    """Numbers in the order of the probabilities, which themselves round to 1 for sure samples."""
    logits = logits.double()
    ratings = logits - logits.flip(1) if logits.shape[1] == 2 else logits.log_softmax(1)
    return ratings.cpu().numpy()
