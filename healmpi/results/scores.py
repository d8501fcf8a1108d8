"""The scores of a run, as its task defines them.

Classification has one score, accuracy, in the table `accuracy`. Other tasks have theirs in the table
`scores`, the main one first.

The *leading* score is the one by which a run is judged. It is the main score or, if `task.score`
says so, one of its two other forms: OWN and MEAN_MODEL.
"""

import math
from collections.abc import Container, Iterable, Mapping
from typing import Any, NamedTuple

import numpy as np

from ..files import stored_options


class StoredScore(NamedTuple):
    """A score of a run: its name, its unit, and whether larger values are better."""

    name: str
    unit: str
    higher_is_better: bool

    def reached(self, values: Any, goal: float) -> Any:
        """Whether values are at least as good as `goal`. Values are float32, hence the margin."""
        margin = 1e-7 * max(1.0, abs(goal))
        return values >= goal - margin if self.higher_is_better else values <= goal + margin

    def worsening(self, before: Any, after: Any) -> Any:
        """How much worse `after` is than `before`; negative: better."""
        return before - after if self.higher_is_better else after - before

    def scale(self, value: float) -> float:
        """The scale against which differences from `value` are measured; 1 for accuracy.

        Scores such as accuracy, F1 and R2 are at most 1. Others, such as a perplexity or an error
        in euros, can have any size, so differences are relative to the value.
        """
        size = abs(value) if math.isfinite(value) else 1.0
        return max(1.0, size) if self.higher_is_better and self.unit == "1" else size

    def best(self, values: np.ndarray) -> float:
        """The best of several values."""
        return float(values.max() if self.higher_is_better else values.min())

    def with_prefix(self, prefix: str) -> StoredScore:
        """The same score under its name with one of PREFIXES."""
        return self._replace(name=(prefix + self.name)[:_LONGEST_NAME])

    @property
    def is_accuracy(self) -> bool:
        """Whether it is the accuracy of classification, in any of its forms."""
        return any(self == ACCURACY.with_prefix(prefix) for prefix in PREFIXES)

    @property
    def loss_unit(self) -> str:
        """Unit of the loss of a task with this main score: nats for cross entropy."""
        return "nat" if self.name in ("accuracy", "perplexity") else "1"

    @property
    def worst_name(self) -> str:
        """'min' or 'max': which of several values is the worst."""
        return "min" if self.higher_is_better else "max"


ACCURACY = StoredScore("accuracy", "1", True)

AVERAGED = "averaged_"
"""Name prefix of the scores of the last averaged models."""

HONEST = "honest_"
"""Name prefix of the scores of the nodes that are not Byzantine. Only runs with attacks have them."""

OWN = "own_"
"""Name prefix of the main score on a node's own test samples: those of its owners, or its labels."""

MEAN_MODEL = "mean_model_"
"""Name prefix of the main score of the mean of the honest nodes' last averaged models."""

PREFIXES = ("", OWN, MEAN_MODEL)
"""The forms of a main score. Their names must match those that learning/task.py gives them."""

_LONGEST_NAME = 32

TESTED_ON, OWN_SAMPLES = "tested_on", "each node's own test samples"
"""Attribute of `provenance` with `data.local`, and its value if there is no common test set."""

ACCURACY_TARGETS = ("0.85", "0.90", "0.95")


def leading_name(score: str, *names_of_runs: Container[str]) -> str:
    """The name of *the score* of runs, which every output leads with and every comparison uses.

    It is the mean of the leading score over the last averaged models of the honest nodes. If a file is
    too old to have those models' scores, it is that of the held models for all runs.

    - score: name of the leading score
    - names_of_runs: for each run, the names of its figures of merit or of its curves
    """
    name = f"{score}_mean"
    if all(AVERAGED + name in names for names in names_of_runs if name in names):
        name = AVERAGED + name
    return HONEST * any(HONEST + name in names for names in names_of_runs) + name


def scores_of(cycles: Mapping[str, Any]) -> tuple[StoredScore, ...]:
    """The scores of a run, the main one first.

    - cycles: the group `cycles` of a merged file, or its tables by name
    """
    names = cycles["score"][:] if "score" in cycles else ()
    if not len(names):
        return (ACCURACY,)
    units, higher = cycles["score_unit"][:], cycles["higher_is_better"][:]
    return tuple(
        StoredScore(_text(name), _text(unit), bool(better))
        for name, unit, better in zip(names, units, higher, strict=True)
    )


def prefix_in(option: str, main: StoredScore) -> str:
    """Which of PREFIXES a stored value of `task.score` has."""
    return next((prefix for prefix in PREFIXES if option == main.with_prefix(prefix).name), "")


def prefix_of(file: Any) -> str:
    """Which of PREFIXES the leading score of an open merged file has."""
    return prefix_in(stored_options.of_file(file)["task"]["score"], scores_of(file["cycles"])[0])


def leading_score_of(file: Any) -> StoredScore:
    """The score by which the run in an open merged file is judged."""
    return scores_of(file["cycles"])[0].with_prefix(prefix_of(file))


def meaning_of(prefix: str) -> str:
    """Say which models and samples a score with one of PREFIXES is about."""
    if prefix == MEAN_MODEL:
        return "score of the mean of the honest nodes' last averaged models"
    of_nodes = "mean over the last averaged models of the honest nodes"
    return f"{of_nodes}, each on its own test data" if prefix == OWN else of_nodes


def numbers_of(cycles: Mapping[str, Any]) -> tuple[str, ...]:
    """The names of the numbers that the rule has recorded. cycles: as for `scores_of`."""
    return tuple(map(_text, cycles["number"][:]))


def _text(value: Any) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)


def goals_of(file: Any) -> tuple[str, ...]:
    """The target values of the leading score. The file records when each was reached."""
    config = stored_options.of_file(file)
    return all_goals(scores_of(file["cycles"])[0], config["task"]["goals"])


def all_goals(main: tuple[str, str, bool], given: Iterable[float]) -> tuple[str, ...]:
    """The goals of a run, formatted as in the names of its figures of merit.

    - main: name, unit and direction of the main score
    - given: `task.goals`
    """
    shipped = ACCURACY_TARGETS if StoredScore(*main).is_accuracy else ()
    known = {float(goal) for goal in shipped}
    return (*shipped, *(f"{goal:.6g}" for goal in dict.fromkeys(given) if goal not in known))
