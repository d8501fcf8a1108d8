"""The models. They are small, so that many processes can share a core."""

import statistics
from collections.abc import Callable
from typing import NamedTuple

import torch
from learners.transformer import DeepTransformer
from torch import nn

from healmpi.peer.demo.workload import (
    HELD_OUT_SAMPLES,
    Transformer,
    split_shakespeare,
)

HELD_OUT_BATCH = 50


class Workload(NamedTuple):
    """A model for Shakespeare's text, and the learning rate of AdamW around which a search begins."""

    build: Callable[[], nn.Module]
    usual_rate: float

    @torch.no_grad()
    def held_out_loss(self, model: nn.Module) -> float:
        batches = torch.arange(HELD_OUT_SAMPLES).view(-1, HELD_OUT_BATCH)
        samples = split_shakespeare().held_out
        return statistics.fmean(samples.at(batch).loss(model).item() for batch in batches)


WORKLOADS = {
    "transformer": Workload(Transformer, usual_rate=0.004),
    "half-million": Workload(lambda: DeepTransformer(2), usual_rate=0.002),
}
