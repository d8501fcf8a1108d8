"""Applies a suite's tuning to its combinations: what their trials are, and what they have chosen.

The defaults are described in tuning_file.py.
"""

import itertools
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from healmpi.suites import tuning_file, tuning_scores
from healmpi.suites.suite_axes import Axis, Place, axes_of, options_in, table_in
from healmpi.suites.tuned import Tuned

Overriding = Callable[[dict[str, Any]], dict[str, Any]]
"""Applies the overrides to the sections of a configuration."""


@dataclass(frozen=True, slots=True)
class TuningPlan:
    """A suite's tuning with its defaults. Keys are those of `tuning_file.Tuning.key`.

    - first: for each key, the combination from which its trials derive. On the other axes it has
      the value of `tuning.on`, or else the first that `exclude` leaves
    - scores: those in the folder of the results
    - forced: the options that overrides set
    - per_rank: the options that grow with the job
    - seed: one that no experiment has
    """

    given: tuning_file.Tuning
    axes: Sequence[Axis]
    first: Mapping[str, Place]
    scores: Mapping[str, tuning_scores.Scores]
    forced: Collection[str]
    per_rank: Collection[str]
    seed: int

    @staticmethod
    def of(
        table: dict[str, Any],
        places: Mapping[str, Place],
        out: Path | None,
        forced: Mapping[str, Any],
        seeds: Sequence[int],
    ) -> TuningPlan | None:
        """None if the suite has no tuning. Raises UsageError."""
        axes = axes_of(table["axes"])
        labels = {axis.name: [value.label for value in axis.values] for axis in axes}
        usual_axes = [axis.name for axis in axes if axis.changes_training]
        in_order = {name: labels[name] for name in table["axes"]}
        given = tuning_file.read(table, in_order, out, usual_axes, forced)
        if given is None:
            return None
        preferred = [place for place in places.values() if given.on.items() <= place.labels.items()]
        first = {given.key(one.labels): one for one in reversed([*preferred, *places.values()])}
        sections = [table.get("base", {}), *(one.sections for axis in axes for one in axis.values)]
        named = [options_in(one).get("run.seed") for one in sections]
        taken = {seed for seed in (*named, *seeds, forced.get("run.seed")) if type(seed) is int}
        seed = next(seed for seed in itertools.count(tuning_file.FIRST_SEED) if seed not in taken)
        scores = {} if out is None else tuning_scores.stored(out)
        return TuningPlan(given, axes, first, scores, forced, table.get("per_rank", {}), seed)

    def trial(self, key: str) -> Place:
        """The trials of a combination, without the values that they try."""
        place = self._as_given(key)
        if self._has_usual_data(key):
            place = _with_data_defaults(place, tuning_file.USUAL_DATA)
        return place

    def with_own_seed(self, table: dict[str, Any], trial: Place) -> dict[str, Any]:
        """The final sections of a trial, with a seed of its own unless the tuning names one."""
        changes = self.given.changes_for(trial.labels)
        if "seed" in self.given.on or any("seed" in one.get("run", {}) for one in changes):
            return table
        return table | {"run": table_in(table, "run") | {"seed": self.seed}}

    def with_choice(self, place: Place) -> Place:
        """An experiment with its chosen values, or else with the first candidates."""
        key = self.given.key(place.labels)
        if self._has_usual_data(key):
            place = _with_data_defaults(place, {"split_seed": tuning_file.USUAL_DATA["split_seed"]})
        steps = self.given.steps_for(place.labels)
        tuning_file.check_ladders(steps)
        choice = self.given.chosen.get(key, tuning_file.start_of(steps))
        return place.changed(tuning_file.sections_of(choice))

    def of_keys(self, overriding: Overriding) -> dict[str, Tuned]:
        """The tuning of the experiments with each key."""
        names = {axis.name: axis.names for axis in self.axes}
        return {key: self._of_key(key, overriding, names) for key in self.first}

    def _of_key(self, key: str, overriding: Overriding, names: dict[str, dict[str, str]]) -> Tuned:
        labels = self.first[key].labels
        steps = self.given.steps_for(labels)
        place = self.trial(key)
        options = options_in(self.with_own_seed(overriding(place.table()), place))
        varying = {*tuning_file.start_of(steps), *self.per_rank}
        trial = {name: value for name, value in options.items() if name not in varying}
        chosen = self.given.chosen.get(key, None if steps else {})
        scores = self.scores.get(key)
        if scores is not None and scores.chosen != chosen:
            scores = None  # the user has edited or removed the choice
        if chosen is not None:
            chosen = {name: value for name, value in chosen.items() if name not in self.forced}
        name = "-".join(names[axis].get(labels[axis], labels[axis]) for axis in self.given.for_each)
        return Tuned(key, name or key, steps, trial, chosen, scores)

    def _as_given(self, key: str) -> Place:
        place = self.first[key]
        for sections in self.given.changes_for(place.labels):
            place = place.changed(sections)
        return place

    def _has_usual_data(self, key: str) -> bool:
        return "validation_fraction" not in table_in(self._as_given(key).table(), "data")


def _with_data_defaults(place: Place, defaults: Mapping[str, Any]) -> Place:
    return place._replace(base=place.base | {"data": {**defaults, **table_in(place.base, "data")}})
