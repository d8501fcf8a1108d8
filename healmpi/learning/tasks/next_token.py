"""Language models: each position of a text predicts the next token."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.datasets.targets import TOKENS
from healmpi.learning.task import Score, Task, refuse_data

if TYPE_CHECKING:
    import torch

    from healmpi.datasets.data import Dataset


class NextToken(Task):
    """The next token at each position of a text: cross entropy, perplexity."""

    name: ClassVar[str] = "next-token"
    targets: ClassVar[str] = TOKENS
    scores = (Score("perplexity", higher_is_better=False), Score("token_accuracy"))

    def prepare(self, data: Dataset) -> None:
        if data.train_y.ndim != 2 or data.train_y.dtype.kind != "i":
            raise refuse_data(self, data, "a token for each position")

    def output_shape(self, data: Dataset) -> tuple[int, ...]:
        return (*data.train_y.shape[1:], data.classes)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        from torch.nn.functional import cross_entropy

        return cross_entropy(outputs.flatten(0, -2), targets.flatten())

    def measure(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        return {"token_accuracy": (outputs.argmax(-1) == targets).double().mean()}

    def evaluate(self, means: Mapping[str, np.ndarray]) -> dict[str, float]:
        loss = float(means["loss"])
        # exp overflows above 709. Such a model has diverged.
        perplexity = math.exp(loss) if loss < 700 else math.inf
        return {"perplexity": perplexity, "token_accuracy": float(means["token_accuracy"])}
