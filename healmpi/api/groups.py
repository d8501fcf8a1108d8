"""Which runs a picture or table shows as one, and by which score it compares them."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from healmpi.api import labels
from healmpi.api.inputs import flat
from healmpi.files.stored_options import changed
from healmpi.results.overview import Overview
from healmpi.results.scores import AVERAGED, HONEST, leading_name
from healmpi.settings import UsageError


class Group(NamedTuple):
    """The runs of one line or row, each with another seed."""

    label: str
    runs: Sequence[Overview]

    @property
    def valid(self) -> list[Overview]:
        """The runs that have passed all checks."""
        return [run for run in self.runs if not run.reasons]


def by_seeds(runs: Iterable[Overview]) -> list[Group]:
    """Group the runs that differ only in their seed, and label the groups."""
    members: dict[tuple[str, int], list[Overview]] = {}
    repeats = Counter[tuple[str, int]]()
    for run in runs:
        setting = _setting(run)
        # The same seed again is no further sample, so it goes into another group.
        repeats[setting, run.seed] += 1
        members.setdefault((setting, repeats[setting, run.seed]), []).append(run)
    names = labels.of([seeds[0] for seeds in members.values()])
    return [Group(name, seeds) for name, seeds in zip(names, members.values(), strict=True)]


def named(label: str, runs: Sequence[Overview]) -> Group:
    """A group that the user has made. Raises UsageError."""
    seeds = [run.seed for run in runs]
    if len(set(seeds)) < len(seeds):
        allowed = "expected runs with different seeds, since they are averaged"
        raise UsageError(f"results[{label!r}]: run.seed", seeds, allowed)
    return Group(label, runs)


def _setting(run: Overview) -> str:
    """The name of a run, and all options but the seed that affect its results."""
    given = flat(changed(run.config))
    options = {name: value for name, value in given.items() if labels.is_setting(name)}
    return json.dumps([run.title, options], sort_keys=True)


def compared_column(groups: Sequence[Group]) -> str:
    """The column of the curves by which these runs are compared; '' if nothing was scored."""
    runs = [run for group in groups for run in group.runs]
    score = runs[0].score.name
    is_scored = f"{score}_mean" in runs[0].curve
    return leading_name(score, *(run.curve for run in runs)) if is_scored else ""


def described(column: str) -> str:
    """A column in words. That of a score says which models and nodes it is about."""
    name, _, statistic = column.removeprefix(HONEST).removeprefix(AVERAGED).rpartition("_")
    if statistic not in ("mean", "min", "max"):
        return column
    models = "averaged" if column.removeprefix(HONEST).startswith(AVERAGED) else "held"
    nodes = "honest" if column.startswith(HONEST) else "live"
    return f"{name} of {models} models, {statistic} of {nodes} nodes"
