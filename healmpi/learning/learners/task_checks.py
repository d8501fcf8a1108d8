"""Checks before a run that a task and a network work together."""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import torch
from torch import nn

from healmpi.datasets import padding
from healmpi.datasets.data import Dataset
from healmpi.datasets.targets import IGNORED
from healmpi.learning.learners import ignored_targets
from healmpi.learning.model import shape_of
from healmpi.learning.task import Task, means_of
from healmpi.learning.trial_samples import trial_samples
from healmpi.plugins import global_generators
from healmpi.settings import UsageError, error_text

ROUNDING = 1e-5
"""Largest change of an output that counts as rounding, relative to the largest output."""


def try_task(task: Task, module: nn.Module, x: torch.Tensor, y: torch.Tensor) -> None:
    """Compute loss and scores of a custom task for one batch. Raises UsageError if that fails.

    - module: a new network, which is used for nothing else
    - x, y: the batch
    """

    def refusal(allowed: str) -> UsageError:
        return UsageError("task.factory", task.factory, allowed)

    def called(what: str, function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return function(*arguments)
        except Exception as error:
            raise refusal(f"its {what} failed ({error_text(error)})") from error

    # model_checks.py reports a network that fails, or whose outputs cannot be trained.
    try:
        outputs = module.train()(x)
    except Exception:
        return
    if torch.is_tensor(outputs) and not (outputs.requires_grad and outputs.isfinite().all()):
        return

    def predicted(outputs: Any) -> tuple[Any, torch.Tensor]:
        outputs = called("predictions(outputs)", task.predictions, outputs)
        if y.dtype != torch.int64 or not (y == IGNORED).any():
            return outputs, y
        return next(ignored_targets.pieces(task, outputs, y), (outputs, torch.zeros_like(y)))

    loss = called("loss(outputs, targets)", task.loss, *predicted(outputs))
    must = "its loss(outputs, targets) must"
    if shape_of(loss) != ():
        found = f"the shape {shape_of(loss)}" if torch.is_tensor(loss) else f"a {shape_of(loss)}"
        raise refusal(f"{must} return a scalar tensor (the mean over the batch), not {found}")
    if not loss.isfinite():
        raise refusal(f"{must} be a finite number; for the first samples it is {loss.item()}")
    if not loss.requires_grad:
        raise refusal(f"{must} have a gradient; it is detached from the outputs")

    with torch.no_grad(), np.errstate(all="ignore"):
        outputs = called("predictions(outputs)", module.eval(), x)
        means = called("measure(outputs, targets)", means_of, task, *predicted(outputs))
        scores = means
        if type(task).evaluate is not Task.evaluate:
            scores = called("evaluate(means)", task.evaluate, means)
    source = "measure(outputs, targets)" if scores is means else "evaluate(means)"
    for name, _, _ in task.scores:
        if not isinstance(scores, Mapping) or name not in scores or np.ndim(scores[name]):
            raise refusal(f"its {source} must return a dictionary with one number for {name!r}")


def sees_its_targets(module: nn.Module, data: Dataset, device: torch.device) -> bool:
    """Whether the targets are the next tokens, and the network reads them, as BERT does.

    Such a network learns to copy them, and has a low perplexity even on random text.
    """
    x, y = trial_samples(data, 100)
    if not (data.has_position_targets and padding.are_next_tokens(_tokens(x), y)):
        return False
    # The outputs for the first half of a text's targets must not depend on its second half.
    row = (y != IGNORED).sum(axis=1).argmax()
    places = np.flatnonzero(y[row] != IGNORED)
    if not len(places):
        return False
    first, half = places[0], places[max(0, len(places) // 2 - 1)] + 1
    texts, changed, found = x[[row, row]], x[[row, row]], []
    _tokens(changed)[:, half:] = (_tokens(changed)[:, half:] + 1) % data.classes
    for one in (texts, changed):
        with global_generators.seeded(1, device.type == "cuda"), torch.no_grad():
            outputs = module.eval()(torch.tensor(one, device=device))
        if not torch.is_tensor(outputs) or outputs.shape[:2] != (2, y.shape[1]):
            return False  # a custom task with outputs of another form
        found.append(outputs[:, first:half])
    return bool((found[0] - found[1]).abs().max() > ROUNDING * found[0].abs().max())


def _tokens(x: np.ndarray) -> np.ndarray:
    """A view of the tokens of samples, which may be stacked with their extras."""
    return x[:, 0] if x.ndim == 3 else x
