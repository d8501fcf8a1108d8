"""What is known about the tuning of one experiment: its choice, and whether that still holds."""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from healmpi.config.catalogue import DIGEST
from healmpi.config.configuration import Config
from healmpi.suites.tuning_file import Choice, Step, start_of, values_of
from healmpi.suites.tuning_scores import Scores

OF_THE_JOB = ("learner.threads", "run.edited_files")
"""Options that may differ between the job that tunes and those that use its choices."""


@dataclass(frozen=True, slots=True)
class Tuned:
    """The tuning of an experiment. Its methods take the experiment's resolved configuration.

    - key, name: the label of its combination, and what the user has called that
    - steps: the steps that choose its values
    - trial: the options of its trials by 'section.option', without those that are tuned
    - chosen: its values, without those that overrides set; None if there is no choice yet
    - scores: those of the trials, if these have led to the choice
    """

    key: str
    name: str
    steps: Sequence[Step]
    trial: dict[str, Any]
    chosen: Choice | None
    scores: Scores | None

    @property
    def setup(self) -> str:
        """A digest that changes with the trials' options and the lists of values."""
        options = {name: value for name, value in self.trial.items() if name not in OF_THE_JOB}
        lists = [(step.options, step.is_ladder, step.start) for step in self.steps]
        text = json.dumps([options, lists], sort_keys=True, default=str)
        return hashlib.sha256(text.encode()).hexdigest()

    def is_stale(self, config: Config) -> bool:
        """Whether the choice was made with other options, lists or code."""
        if self.scores is None or not self.steps:
            return False
        before = self.scores.code
        is_edited = any(before.get(name, now) != now for name, now in code_of(config).items())
        return is_edited or self.scores.setup != self.setup

    @property
    def lacks_trial(self) -> bool:
        """Whether the choice was made although a trial had failed without diverging."""
        return bool(self.steps) and self.scores is not None and not self.scores.is_settled

    def is_due(self, config: Config, force: bool) -> bool:
        """Whether trials must run before the experiment. force: also if the choice is stale."""
        if self.chosen is None or self.lacks_trial:
            return True
        lacks_option = self.scores is not None and start_of(self.steps).keys() - self.chosen.keys()
        return bool(lacks_option) or (force and self.is_stale(config))

    @property
    def seed(self) -> int:
        """The seed of the trials."""
        return self.scores.seed if self.scores else int(self.trial["run.seed"])

    def score(self, config: Config) -> str:
        """A few words on what decides between the trials."""
        main = config.chosen.task.leading_score
        score = main.name
        if goals := self.trial.get("task.goals"):
            hardest = max(goals) if main.higher_is_better else min(goals)
            score = f"time to {score} {hardest:g}"
        percent = 100 * self.trial["data.validation_fraction"]
        return f"{score} on {percent:g} % of the training samples, held out"

    def summary(self, config: Config) -> dict[str, Any]:
        """See results.schema.SUITE. Empty if the experiment has no tuned value."""
        if not self.chosen:
            return {}
        if self.scores:
            tried = {name: self.scores.tried(name) for name in self.chosen}
            score = self.scores.score
        else:
            tried = {name: values_of(name, self.steps) for name in self.chosen}
            score = self.score(config)
        return {"tried": tried, "chosen": self.chosen, "seeds": [self.seed], "score": score}


def code_of(config: Config) -> dict[str, str]:
    """The digests of the user's code in a resolved configuration."""
    return {name: text for name, text in config.code_sources().items() if name.endswith(DIGEST)}
