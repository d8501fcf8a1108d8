"""Prepares a run with `data.local`, in which a rank has only the samples of its own nodes."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from healmpi.config.catalogue import DIGEST, TASKS
from healmpi.config.configuration import Config
from healmpi.config.resolution.local import WITH_LOCAL
from healmpi.datasets.data import Dataset
from healmpi.job.ranks import Ranks
from healmpi.learning.task import Task
from healmpi.results import hosting
from healmpi.results.scores import OWN_SAMPLES, TESTED_ON
from healmpi.settings import UsageError
from healmpi.transport.placement import Placement

_NAMED = 8
"""Largest number of owners or ranks that a sentence names."""


def placement(config: Config, ranks: Ranks) -> Placement:
    """Where the nodes are. Raises UsageError if the files were not looked for on these ranks."""
    local = config.chosen.local
    assert local is not None
    if len(local.hosted) != ranks.size:
        raise config.data.refusal("local", "this command cannot use it on several ranks")
    return Placement(local.hosted)


def sources(config: Config, ranks: Ranks, where: Placement) -> dict[str, str]:
    """The digests of all files, and which rank has which. Called on all ranks together.

    Raises Refused.
    """
    with ranks.refuse_together():
        mine = dict(config.identity().sources)
    # A rank without nodes need not have the public test file.
    has_nodes = bool(where.hosted[ranks.rank])
    own = mine.get(f"samples{DIGEST}") if has_nodes else None
    first, of_tests = ranks.lowest(mine if has_nodes else None), ranks.lowest(own)
    with ranks.refuse_together():
        if own not in (None, of_tests):
            allowed = "expected the same file on every rank; their SHA-256 differ"
            raise UsageError("data.test_file", config.data.test_file, allowed)
    return (first or {}) | hosting.record(where.rank_of)


def check(config: Config, data: Dataset) -> None:
    """Raise UsageError if the run would need to know the samples of all owners."""
    chosen, census = config.chosen, data.census
    assert census is not None and chosen.local is not None
    if data.owner_names != chosen.local.of_all.owners:
        raise config.data.refusal("local", "expected files that each hold the samples of one owner")
    if data.has_tokens and not data.is_running_text:
        why = "the padding of tokens is found by looking at the samples of all owners"
        raise config.data.refusal("local", f"expected false, since {why}")
    known = {Task.prepare, *(kind.prepare for kind in TASKS.values())}
    if type(chosen.task).prepare not in known:
        why = "since it would see other samples on each rank"
        raise chosen.choices["task"].refusal(
            f"expected a task without prepare(data) {WITH_LOCAL}, {why}"
        )
    least = 2 if chosen.task.scores[0].name == "r2" else 1
    few = [name for name, count in zip(data.owner_names, census.test, strict=True) if count < least]
    if few and not census.public:
        what = f"each node is scored on its own test samples, but {_listed(few)} has too few"
        how = "raise data.test_fraction, give it a test file, or set data.test_file"
        raise config.data.refusal("local", f"{what}; {how}")


def parts(data: Dataset) -> tuple[np.ndarray, ...]:
    """The training samples of each node, numbered as if one rank had them all, owner by owner."""
    assert data.census is not None
    return tuple(np.split(np.arange(data.sizes[0]), np.cumsum(data.census.train)[:-1]))


def notes(config: Config, data: Dataset) -> list[str]:
    """Sentences about where the files are and what the scores mean; none without `data.local`."""
    local = config.chosen.local
    if local is None:
        return []
    named = (_listed([data.owner_names[node] for node in nodes]) for nodes in local.hosted)
    where = _listed(
        [f"rank {rank} reads {names or 'nothing'}" for rank, names in enumerate(named)], "; "
    )
    if local.is_preview:
        where = "only the files found here were read; those of other ranks change nodes and hash"
    return [where, f"all scores are computed on {_tested_on(data)}"]


def _listed(items: Sequence[str], between: str = ", ") -> str:
    return between.join([*items[:_NAMED], *["..."] * (len(items) > _NAMED)])


def _tested_on(data: Dataset) -> str:
    return "the public test file" if data.census and data.census.public else OWN_SAMPLES


def facts(data: Dataset) -> dict[str, Any]:
    """What the results file says about the scores."""
    census = data.census
    assert census is not None
    found: dict[str, Any] = {TESTED_ON: _tested_on(data)}
    if data.has_classes:
        public = (census.classes - census.train_classes.sum(axis=0))[None]
        tested = public if census.public else census.test_classes
        shares = (tested / tested.sum(axis=1, keepdims=True)).mean(axis=0)
        found["majority_accuracy"] = round(float(shares.max()), 4)
    return found
