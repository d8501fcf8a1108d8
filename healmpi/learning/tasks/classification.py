"""Classification: each sample belongs to one class."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

from healmpi.datasets.targets import CLASSES
from healmpi.learning.task import Score, Task, refuse_data

if TYPE_CHECKING:
    import torch

    from healmpi.datasets.data import Dataset


class Classification(Task):
    """One class for each sample: cross entropy, accuracy."""

    name: ClassVar[str] = "classification"
    targets: ClassVar[str] = CLASSES
    scores = (Score("accuracy"),)

    @property
    def is_classification(self) -> bool:
        """True unless a subclass overrides predictions, loss or scores (an optimizer is fine)."""
        names = ("scores", "predictions", "loss", "measure", "evaluate")
        return all(getattr(type(self), name) is getattr(Classification, name) for name in names)

    def prepare(self, data: Dataset) -> None:
        if not data.has_classes:
            raise refuse_data(self, data, "one class for each sample")

    def output_shape(self, data: Dataset) -> tuple[int, ...]:
        return (data.classes,)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        from torch.nn.functional import cross_entropy

        return cross_entropy(outputs, targets)

    def measure(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        return {"accuracy": (outputs.argmax(1) == targets).double().mean()}
