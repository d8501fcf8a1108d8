"""The global generators of torch, numpy and Python, which custom models may use.

Before healmpi calls a custom model, it seeds them from a stream that does not depend on the rank.
Afterwards it restores their states.
"""

import random
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import numpy as np


@contextmanager
def isolated() -> Iterator[None]:
    """Context manager that restores the states of the three generators at its end.

    Generators of GPUs are not restored.
    """
    kept = states()
    try:
        yield
    finally:
        restore(kept)


def states() -> tuple[Any, Any, Any]:
    """The states of the three generators, for `restore`."""
    torch = sys.modules.get("torch")  # if it is not loaded, nobody uses its generator
    return (
        np.random.get_state(),
        random.getstate(),
        torch.default_generator.get_state() if torch else None,
    )


def restore(kept: tuple[Any, Any, Any]) -> None:
    np.random.set_state(kept[0])
    random.setstate(kept[1])
    if kept[2] is not None:
        sys.modules["torch"].default_generator.set_state(kept[2])


class Apart(AbstractContextManager[None]):
    """Like `isolated`, but can be entered again: the generators then continue where they were."""

    def __init__(self) -> None:
        self._inside: Any = None
        self._outside: Any = None

    def __enter__(self) -> None:
        self._outside = states()
        if self._inside is not None:
            restore(self._inside)

    def __exit__(self, *error: object) -> None:
        self._inside = states()
        restore(self._outside)


@contextmanager
def seeded(seed: int, on_gpu: bool = False, outside_torch: bool = True) -> Iterator[None]:
    """Context manager: like `isolated`, with generators that `seed_all` has seeded."""
    with isolated():
        seed_all(seed, on_gpu, outside_torch)
        yield


FIRST_SEED = 67280421310721
"""The seed that torch starts with. Using it makes it irrelevant who imports torch first."""


def while_imported() -> AbstractContextManager[None]:
    """Context manager: give a custom file the same random numbers in all processes on import."""
    return seeded(FIRST_SEED)


def seed_all(seed: int, on_gpu: bool = False, outside_torch: bool = True) -> None:
    """Seed the global generators.

    - seed: 0 to 2^63 - 1
    - outside_torch: also seed those of numpy and Python, which no shipped model uses
    """
    torch = sys.modules.get("torch")
    if torch:
        # torch.manual_seed would take 0.1 ms to look for accelerators.
        torch.default_generator.manual_seed(seed)
        if on_gpu:
            torch.cuda.manual_seed(seed)
    if outside_torch:
        np.random.seed(seed % 2**32)
        random.seed(seed)
