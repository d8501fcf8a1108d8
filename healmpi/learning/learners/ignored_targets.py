"""Loss and means of a batch in which some positions have no target (`targets.IGNORED`).

A task never sees these positions, so any task leaves them out. Means are over the other positions.
"""

from collections.abc import Iterator
from typing import Any

import torch
from torch.func import vmap

from healmpi.datasets.targets import IGNORED
from healmpi.learning.task import Task


def pieces(task: Task, outputs: Any, targets: torch.Tensor) -> Iterator[tuple[Any, torch.Tensor]]:
    """Outputs and targets of the positions that count, as batches of one text that is not empty.

    A custom task gets each text alone, since it may score texts as a whole.
    """
    counts = targets != IGNORED
    if not task.factory:
        outputs, targets, counts = (one.flatten(0, 1)[None] for one in (outputs, targets, counts))
    for text, y, kept in zip(_by_text(outputs, counts), targets, counts, strict=True):
        if kept.any():
            yield text, y[kept][None]


def _by_text(outputs: Any, counts: torch.Tensor) -> list[Any]:
    """For each text of a batch, its outputs at the positions that count."""
    if isinstance(outputs, dict):
        texts = _by_text([*outputs.values()], counts)
        return [dict(zip(outputs, text, strict=True)) for text in texts]
    if isinstance(outputs, tuple | list):
        return [*zip(*(_by_text(one, counts) for one in outputs), strict=True)]
    if not torch.is_tensor(outputs) or outputs.shape[:1] != counts.shape[:1]:
        return [outputs] * len(counts)
    # Positions are the second axis, or the last one, as torch's cross_entropy expects them.
    pairs, positions = zip(outputs.split(1), counts, strict=True), counts.shape[1:]
    if outputs.shape[1:2] == positions:
        return [text[:, kept] for text, kept in pairs]
    return [text[..., kept] if text.shape[-1:] == positions else text for text, kept in pairs]


def loss(task: Task, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
    """The mean loss of the targets that count; 0 if there are none."""
    found = [(task.loss(*piece), piece[1].numel()) for piece in pieces(task, outputs, targets)]
    if not found:
        return 0 * task.loss(outputs, torch.zeros_like(targets))
    total = sum(count for _, count in found)
    return torch.stack([one * (count / total) for one, count in found]).sum()


def weighted_loss(
    task: Task, outputs: torch.Tensor, targets: torch.Tensor, is_used: torch.Tensor
) -> torch.Tensor:
    """Like `loss`, with shapes that do not depend on the targets, as vmap needs it.

    - is_used: bool [samples], whether a sample counts
    """
    counts = ((targets != IGNORED) & is_used[:, None]).flatten()
    each = (one.flatten(0, 1)[:, None, None] for one in (outputs, targets.clamp(min=0)))
    return torch.where(counts, vmap(task.loss)(*each), 0).sum() / counts.sum().clamp(min=1)
