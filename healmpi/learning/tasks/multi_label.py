"""Multi-label classification: any number of labels apply to a sample."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.datasets.targets import FLAGS
from healmpi.learning.class_scores import AUC, MACRO_F1, WithClassScores, auc, macro_f1
from healmpi.learning.task import Score, refuse_data

if TYPE_CHECKING:
    import torch

    from healmpi.datasets.data import Dataset


class MultiLabel(WithClassScores):
    """Any number of labels for each sample: binary cross entropy, F1 over all labels."""

    name: ClassVar[str] = "multi-label"
    targets: ClassVar[str] = FLAGS
    scores = (Score("f1"), Score("label_accuracy"), Score("exact_match"))

    def prepare(self, data: Dataset) -> None:
        y = data.train_y
        if y.dtype != np.float32 or y.ndim < 2 or not np.isin(y, (0, 1)).all():
            raise refuse_data(self, data, "labels that are 0 or 1")
        super().prepare(data)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        from torch.nn.functional import binary_cross_entropy_with_logits

        return binary_cross_entropy_with_logits(outputs, targets)

    def measure(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        chosen, wanted = outputs.flatten(1) > 0, targets.flatten(1) > 0.5
        right = chosen == wanted
        found: dict[str, Any] = {
            "label_accuracy": right.double().mean(),
            "exact_match": right.all(1).double().mean(),
            "both": (chosen & wanted).double().sum(1).mean(),
            "chosen": chosen.double().sum(1).mean(),
            "wanted": wanted.double().sum(1).mean(),
        }
        if AUC in self.scores:
            found[AUC.name] = auc(outputs.flatten(1).cpu().numpy(), wanted.cpu().numpy())
        if MACRO_F1 in self.scores:
            found[MACRO_F1.name] = macro_f1(chosen.cpu().numpy(), wanted.cpu().numpy())
        return found

    def evaluate(self, means: Mapping[str, np.ndarray]) -> dict[str, float]:
        """The scores: F1 = 2 both / (chosen + wanted), counted over all samples and labels."""
        total = float(means["chosen"] + means["wanted"])
        further = {one.name: float(means[one.name]) for one in (AUC, MACRO_F1) if one.name in means}
        return further | {
            "f1": 2 * float(means["both"]) / total if total else 1.0,
            "label_accuracy": float(means["label_accuracy"]),
            "exact_match": float(means["exact_match"]),
        }
