"""The outer step, spread over the partial averages of a pass.

One *pass* has a change of each client. With the weighted sum D of these changes, `momentum` and
`nesterov` of outer_optimizers.py move the global model by `gain * D + coast`, where `coast` is what
the earlier passes contribute. An average of only some clients makes their fraction of that step
(delayed Nesterov: Liu et al. 2024, arXiv 2401.09135). So in the end each change has moved the model
by eta / (1 - mu) times itself, however the passes are cut.

The next `coast` follows from the move. So every node derives it, and can take over any slice.
"""

from typing import Any

import numpy as np

from healmpi.algorithms.outer_optimizers import NESTEROV


def move_of(settings: Any, total: np.ndarray, coast: np.ndarray, passes: float) -> np.ndarray:
    """How far a weighted sum of changes moves the global model. passes: at most 1."""
    ahead = settings.outer_momentum if settings.outer == NESTEROV else 0.0
    return np.float32(settings.outer_rate * (1 + ahead)) * total + np.float32(passes) * coast


def coast_after(settings: Any, move: np.ndarray, coast: np.ndarray, passes: float) -> np.ndarray:
    """The coast after the global model has made a move in so many passes."""
    mu = settings.outer_momentum
    kept = mu / (1 + mu) if settings.outer == NESTEROV else 0.0
    taken = mu * kept if settings.outer == NESTEROV else mu
    fraction = min(1.0, passes)
    after = np.float32(1 - fraction * (1 - kept)) * coast
    after += np.float32(fraction * taken / passes) * move
    return np.nan_to_num(after, copy=False, posinf=0.0, neginf=0.0)
