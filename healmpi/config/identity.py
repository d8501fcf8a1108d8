"""Decides whether two configurations describe the same run.

All options that have an effect are compared, and so are the contents of custom files and data
files. A stored configuration comes in today's form from files/stored_options.py.
"""

import functools
import re
import shlex
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from healmpi.config.catalogue import DIGEST
from healmpi.config.sections import MOST_CYCLES, SECTIONS
from healmpi.faults.plan import FaultEvent
from healmpi.files import stored_options
from healmpi.files.nesting import parse_json
from healmpi.files.stored_options import PLAN, Table, by_name
from healmpi.settings import LENGTH, NOTHING, RECORD, RESULTS, defaults_of, fields_of

MAY_CHANGE = (NOTHING, RECORD, LENGTH)
"""Options may differ on resuming if their `decides` (`settings.option`) is one of these."""

INPUT_FILES = {
    "samples": "the data file",
    "pretrained": "the file of model.pretrained",
    "base": "the file that the adapter in model.pretrained relies on",
    "tokenizer": "the file of the tokenizer",
    "network": "the file of network.profile",
    "absences": "the file of compute.availability",
    "trace": "the trace in faults.plan",
    "start": "the file of model.start",
}
"""The sources that are no code, and what messages call them."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The configuration of a run, and the custom files that affect its results.

    - sources: names and SHA-256 of the files, with the keys of `Chosen.sources`; a missing digest
      is unknown and is not compared
    - given: the options that the user has set, named as in `stored_options.by_name`
    - unused: the options that have no effect; they may differ in another run
    - edited: the keys of the digests that may differ, because of `run.edited_files`
    - usual_names: see `ChosenProtocol.usual_names`; unknown for a stored run
    """

    config: Table
    sources: Mapping[str, str]
    given: frozenset[str] = field(default=frozenset(), compare=False)
    unused: frozenset[str] = field(default=frozenset(), compare=False)
    edited: frozenset[str] = field(default=frozenset(), compare=False)
    usual_names: Mapping[str, str] = field(default_factory=dict, compare=False)

    @staticmethod
    def stored(text: str, facts: Mapping[str, Any]) -> Identity:
        """The identity of a stored run of any version.

        - text: its configuration as JSON
        - facts: the attributes of its /provenance, or its sources
        """
        config = stored_options.read(parse_json(text))
        sources = {name: str(one) for name, one in facts.items() if name.endswith(DIGEST)}
        return Identity(config, sources, stored_options.given_in(facts, config))

    @property
    def cycles(self) -> int:
        """Number of learning cycles; the largest possible one if seconds or bytes end the run."""
        run = self.config["run"]
        return MOST_CYCLES if run["seconds"] or run["megabytes"] else int(run["cycles"])

    def difference(self, there: Identity, passed_over: Collection[str] = (NOTHING,)) -> str:
        """The first difference from another run, as the end of a sentence about that run.

        - there: the other run
        - passed_over: fields may differ if their `decides` (`settings.option`) is one of these

        Returns an empty string if there is no difference.
        """
        return next(self._differences(there, passed_over), "")

    def differing(self, there: Identity) -> dict[str, Any]:
        """The options with an effect that have other values in another run, with those values."""
        mine, theirs = self.values_in(self.config), self.values_in(there.config)
        names = (name for name in mine | theirs if name not in self.unused)
        return {name: theirs.get(name) for name in names if mine.get(name) != theirs.get(name)}

    def values_in(self, config: Table) -> dict[str, Any]:
        """The values of this run or of another one, named as in `stored_options.by_name`.

        An inherited option has its usual name, also if the run has stored it in `options`.
        """
        return by_name(stored_options.with_usual_names(config, self.usual_names))

    def changed_files(self, there: Identity) -> list[str]:
        """The keys of the digests that differ in another run."""
        return [
            name
            for name, digest in self.sources.items()
            if name.endswith(DIGEST)
            and digest
            and there.sources.get(name) not in (digest, "", None)
        ]

    def edits(self, there: Identity) -> str:
        """The files that have been edited since another run, with their digests in that run."""
        files = {
            self.sources[f"{key.removesuffix(DIGEST)}_file"]: there.sources[key]
            for key in self.changed_files(there)
        }
        return ", ".join(f"{file} (its SHA-256 was {digest})" for file, digest in files.items())

    def _differences(self, there: Identity, passed_over: Collection[str]) -> Iterator[str]:
        for option, before in self.differing(there).items():
            effect = decides(option)
            why = _planned_by_length(self.config) if effect == LENGTH else ""
            if _decides_the_end(self.config, option):
                why = ", and run.until_goal depends on it"
            if why or effect not in passed_over:
                now = self.values_in(self.config).get(option)
                yield f"{option} was {before!r} but is now {now!r}{why}"
        for name in self.changed_files(there):
            if name not in self.edited:
                yield self._on_file(name, there.sources[name])

    def _on_file(self, key: str, before: str) -> str:
        """Say which file has changed. before: its digest in the other run."""
        what = key.removesuffix(DIGEST)
        file = INPUT_FILES.get(what, f"the file of your {what}")
        path = _first_changed(self.sources.get(f"{what}_file", ""), self.sources[key], before)
        file = "the data set" if what == "samples" and not path else file
        text = f"{file}{f', {path},' if path else ''} has changed since the run started"
        if what in INPUT_FILES or not path.endswith(".py"):
            return text
        return f"{text} (if it still computes the same, say so with --edited {shlex.quote(path)})"


def _first_changed(files: str, digests: str, before: str) -> str:
    """The first file whose digest has changed; all files if the number of files has changed."""
    names, now, then = files.split(", "), digests.split(), before.split()
    if not len(names) == len(now) == len(then):
        return files
    return next(name for name, one, other in zip(names, now, then, strict=True) if one != other)


def _decides_the_end(config: Table, option: str) -> bool:
    """Whether a field that otherwise affects only the record decides when this run ends."""
    is_about_goal = option.startswith("evaluation.") or option == "task.goals"
    return is_about_goal and bool(config["run"]["until_goal"])


def _planned_by_length(config: Table) -> str:
    """Why the first cycles of a run depend on its length, as the end of a sentence; '' if not."""
    learner, privacy = config["learner"], config["privacy"]
    if learner["schedule"] != "constant":
        return f", and learner.schedule = {learner['schedule']!r} depends on it"
    if 0 < learner["warmup"] < 1:
        return f", and learner.warmup = {learner['warmup']} is a share of all steps"
    if privacy["epsilon"] and not privacy["trainings"]:
        return ", and the noise for privacy.epsilon was planned from it, without privacy.trainings"
    return ""


def decides(option: str) -> str:
    """What 'section.field' affects, as declared in `settings.option`; RESULTS by default."""
    title, _, name = option.partition(".")
    declared = fields_of(SECTIONS[title]) if title in SECTIONS else {}
    return declared[name].metadata.get("decides", RESULTS) if name in declared else RESULTS


def defaults_in(config: Table) -> Iterator[tuple[str, Any, Any, Any]]:
    """For each option whose default has changed: its name, value, first default and today's."""
    for option, value in by_name(config).items():
        general = re.sub(r"\[\d+\]", "", option) if option.startswith(PLAN) else option
        if general in _changed_defaults():
            yield option, value, *_changed_defaults()[general]


@functools.cache
def _changed_defaults() -> dict[str, tuple[Any, Any]]:
    """Option -> its first default and today's, where these differ."""
    first = stored_options.first_defaults()
    return {
        f"{title}.{name}": (first[title][name], default)
        for title, kind in (SECTIONS | {PLAN: FaultEvent}).items()
        for name, default in defaults_of(kind).items()
        if default != first[title][name]
    }
