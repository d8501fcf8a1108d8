"""Lets a stored run keep a default that has changed since it started.

Results and checkpoints hold the value, not whether the user chose it. Without this, the same
command would find that they belong to another run.
"""

from __future__ import annotations

from pathlib import Path

from healmpi.config.configuration import Config
from healmpi.config.identity import MAY_CHANGE, Identity
from healmpi.results import info, merge
from healmpi.results.schema import ResultsError
from healmpi.runs.process import Ranks, note


def continued(config: Config, out: Path, ranks: Ranks) -> Config:
    """The configuration with which the run in OUT continues. Called on all ranks together."""
    earlier = config.with_decay_of_task()
    if earlier is None or not ranks.of_first(lambda: _is_stored(earlier, out)):
        return config
    note(
        f"{out} keeps the learner.weight_decay = {earlier.learner.weight_decay} that it started "
        f"with; a new run has {config.learner.weight_decay}"
    )
    return earlier


def is_stored_as(config: Config, there: Identity) -> bool:
    """Whether a stored run is this one, but with an earlier default."""
    earlier = config.with_decay_of_task()
    return earlier is not None and not earlier.identity().difference(there)


def _is_stored(config: Config, out: Path) -> bool:
    there = _stored(out)
    return there is not None and not config.identity().difference(there, MAY_CHANGE)


def _stored(out: Path) -> Identity | None:
    try:
        if parts := merge.state_of_parts(out):
            return parts.identity
        return info.identity(out, verify=False)[1] if out.exists() else None
    except (ResultsError, OSError):
        return None  # reported when the run looks for its checkpoint
