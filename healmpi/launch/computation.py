"""The version of the computation, and the corrections that have raised it.

A run that resumes with the same version gives the bits of an uninterrupted run. So does one that no
correction since its version concerns. Any other run continues, says what is different, and its
results record from which cycle.

Whoever changes what a run computes raises VERSION and adds a correction. The stored checkpoints of
tests/test_stored_checkpoints.py notice such a change.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from healmpi.launch.preparation import Prepared

VERSION = 3


class Correction(NamedTuple):
    """A change of what runs compute.

    - since: the first version that has it
    - text: what is different from then on
    - concerns: whether it can change the results of a run
    """

    since: int
    text: str
    concerns: Callable[[Prepared], bool]


CORRECTIONS = (
    Correction(
        2,
        "control variates add to network.model_mb",
        lambda run: run.config.network.model_mb > 0 and run.vector_size != run.model_size,
    ),
)


def differences(prepared: Prepared, before: int) -> list[str]:
    """What this version computes differently from version `before`, in this run."""
    if before > VERSION:
        return ["the checkpoint is of a later version of healmpi, whose corrections this one lacks"]
    return [one.text for one in CORRECTIONS if one.since > before and one.concerns(prepared)]
