"""Passes a trainer's figures on to the peer."""

import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from torch import Tensor

from healmpi.settings import UsageError


def record_figures(record: Callable[..., None], figures: Mapping[Any, Any]) -> None:
    """Give `Peer.record` those that it takes. Trainers also log texts, tables and long names."""
    for name, value in figures.items():
        with contextlib.suppress(UsageError):
            record(**{str(name): value})


def loss_in(outputs: Any) -> Tensor | None:
    """outputs: what Lightning's `training_step` has returned."""
    loss = outputs.get("loss") if isinstance(outputs, dict) else outputs
    return loss.detach() if isinstance(loss, Tensor) and loss.numel() == 1 else None
