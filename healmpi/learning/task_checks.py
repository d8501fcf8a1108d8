"""Checks before a run that a task and a network work together."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import torch
from torch import nn

from healmpi import randomness
from healmpi.learning.data import Dataset
from healmpi.learning.model import shape_of
from healmpi.learning.task import Task, means_of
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
    outputs = called("predictions(outputs)", task.predictions, outputs)

    loss = called("loss(outputs, targets)", task.loss, outputs, y)
    must = "its loss(outputs, targets) must"
    if shape_of(loss) != ():
        found = f"the shape {shape_of(loss)}" if torch.is_tensor(loss) else f"a {shape_of(loss)}"
        raise refusal(f"{must} return a scalar tensor (the mean over the batch), not {found}")
    if not loss.isfinite():
        raise refusal(f"{must} be a finite number; for the first samples it is {loss.item()}")
    if not loss.requires_grad:
        raise refusal(f"{must} have a gradient; it is detached from the outputs")

    with torch.no_grad(), np.errstate(all="ignore"):
        outputs = called("predictions(outputs)", lambda: task.predictions(module.eval()(x)))
        means = called("measure(outputs, targets)", means_of, task, outputs, y)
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
    x, y = data.train_x[:100], data.train_y[:100]
    has_tokens = x.dtype == y.dtype == np.int64 and x.ndim == y.ndim == 2 and x.shape[1] > 1
    if not (has_tokens and np.array_equal(x[:, 1:], y[:, :-1])):
        return False
    # The outputs for the first half of a text must not depend on its second half.
    half, changed, found = x.shape[1] // 2, x[:2].copy(), []
    changed[:, half:] = (changed[:, half:] + 1) % data.classes
    with randomness.isolated(), torch.no_grad():
        for tokens in (x[:2], changed):
            randomness.seed_all(1, device.type == "cuda")
            outputs = module.eval()(torch.tensor(tokens, device=device))
            if not torch.is_tensor(outputs) or outputs.shape[:2] != tokens.shape:
                return False  # a custom task with outputs of another form
            found.append(outputs[:, :half])
    return bool((found[0] - found[1]).abs().max() > ROUNDING * found[0].abs().max())
