"""Hides all samples of a node: its update is clipped and gets noise (McMahan et al. 2018)."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

Vector = npt.NDArray[np.float32]


def private_update(
    start: Vector,
    trained: Vector,
    clip_norm: float,
    noise: float,
    generator: np.random.Generator,
    trains: npt.NDArray[np.bool_] | None = None,
) -> Vector:
    """Return start + the clipped update + Gaussian noise, as a new read-only float32 vector.

    The noise has the standard deviation noise * clip_norm. An update that is not finite counts as
    zero: to pass it on would tell something about the samples.

    - trains: the values that a training may change; the others keep those of `start`. None: all
    """
    with np.errstate(invalid="ignore", over="ignore"):
        update = np.subtract(trained, start, dtype=np.float64)
        if trains is not None:
            update = update[trains]
        # Not BLAS, whose order of summation depends on the number of threads.
        norm = float(np.sqrt(np.square(update).sum()))
        if not np.isfinite(norm):
            update[:] = 0.0
        elif norm > clip_norm:
            update *= clip_norm / norm
        update += generator.normal(0.0, noise * clip_norm, len(update))
        result = np.array(start, np.float32)
        where = slice(None) if trains is None else trains
        result[where] = start[where] + update
    result.flags.writeable = False
    return result
