"""Hides all samples of a node: its update is clipped and gets noise (McMahan et al. 2018)."""

from collections.abc import Collection, Mapping, Sequence

import numpy as np
import numpy.typing as npt

from healmpi.learning.privacy import randomness
from healmpi.learning.privacy.options import PrivacySettings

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


class PrivateUpdates:
    """Applies `private_update` to the trainings of a run.

    Only trained values that are sent get noise. Constant buffers and unused parameters keep the
    values of the start, and local ones stay as they were trained.

    - noise: as for `private_update`
    - seed: that of the run; None: the noise comes from the operating system
    - places: as in Learner
    - trained: number of values at the start of a vector that the optimizer changes
    - local: the names in `places` that are never sent
    """

    def __init__(
        self,
        settings: PrivacySettings,
        noise: float,
        seed: int | None,
        places: Mapping[str, tuple[int, int, tuple[int, ...]]],
        trained: int,
        local: Collection[str],
    ):
        self._settings, self._noise, self._seed = settings, noise, seed
        self._local = {name: slice(*places[name][:2]) for name in local}
        trains = np.arange(max(stop for _, stop, _ in places.values())) < trained
        for place in self._local.values():
            trains[place] = False
        self._trains = None if trains.all() else trains

    def refuse_shared(self, statistics: Sequence[str]) -> None:
        """Raise UsageError unless these buffers, which a training changes, are all local."""
        shared = [name for name in statistics if name not in self._local]
        if shared:
            owners = (name.rpartition(".")[0] for name in shared)
            layers = [f"{one}.*" if one else name for one, name in zip(owners, shared, strict=True)]
            wanted = [*dict.fromkeys(layers)]
            raise self._settings.refusal(
                "unit",
                f"training changes {shared[0]}, as it does the statistics of BatchNorm, and noise "
                "would ruin such values; use GroupNorm or LayerNorm, or keep them on their node: "
                f"add {wanted} to model.local",
            )

    def of(self, start: Vector, trained: Vector, node: int, incarnation: int, cycle: int) -> Vector:
        """The result of a training, float32 [size], read-only."""
        # A node can train twice in a cycle, even from the same start with another optimizer state.
        key = node, incarnation, cycle, randomness.checksum(start), randomness.checksum(trained)
        generator = randomness.generator(self._seed, "update noise", *key)
        clip_norm = self._settings.clip_norm
        result = private_update(start, trained, clip_norm, self._noise, generator, self._trains)
        if self._local:
            result = result.copy()
            for place in self._local.values():
                result[place] = trained[place]
            result.flags.writeable = False
        return result
