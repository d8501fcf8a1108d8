"""Decides whether two configurations describe the same run.

Fields at their default are left out of the comparison and of the hash. Therefore a new option
changes no hash, and runs of earlier versions can be compared field by field. The contents of custom
files and data files are compared as well.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, fields
from typing import Any, get_args

from healmpi.config.catalogue import DIGEST, RULES, TOPOLOGIES
from healmpi.config.sections import MOST_CYCLES, SECTIONS
from healmpi.settings import (
    LENGTH,
    NOTHING,
    RECORD,
    RESULTS,
    Section,
    defaults_of,
    full_name,
    hints_of,
    shown_value,
)

Table = Mapping[str, Mapping[str, Any]]
"""A configuration as nested dictionaries: section -> field -> value."""

MAY_CHANGE = (NOTHING, RECORD, LENGTH)
"""Options may differ on resuming if their `decides` (`settings.option`) is one of these."""

_FILES = {
    "samples": "the data file",
    "pretrained": "the file of model.pretrained",
    "base": "the file that the adapter in model.pretrained relies on",
    "tokenizer": "the file of the tokenizer",
    "network": "the file of network.profile",
    "absences": "the file of compute.availability",
    "trace": "the trace in faults.plan",
    "start": "the file of model.start",
}


def changed(config: Table) -> dict[str, dict[str, Any]]:
    """The fields that differ from today's defaults, in a resolved configuration of any version."""
    used = _without_unused(config).items()
    found = {title: _changed(SECTIONS.get(title), values) for title, values in used}
    return {title: values for title, values in found.items() if values}


def text_of(config: Table) -> str:
    """The result of `changed` as canonical JSON. Its hash identifies the configuration."""
    return json.dumps(changed(config), sort_keys=True, separators=(",", ":"))


def _changed(kind: type[Section] | None, values: Mapping[str, Any]) -> dict[str, Any]:
    """The fields that differ from their default.

    - kind: the section that declares the fields; None: this version has no such section
    """
    if kind is None:
        return dict(values)
    defaults, usual, found = defaults_of(kind), _usual(kind), {}
    for name, value in values.items():
        inner = [
            one
            for one in get_args(hints_of(kind).get(name))
            if isinstance(one, type) and issubclass(one, Section)
        ]
        plain = [_changed(inner[0], one) for one in value] if inner else value
        if name not in defaults or plain not in (defaults[name], usual.get(name, defaults[name])):
            found[name] = plain
    return found


def _usual(kind: type[Section]) -> dict[str, Any]:
    """Values that mean the same as the default."""
    return {item.name: item.metadata["usual"] for item in fields(kind) if "usual" in item.metadata}


_FILLED_IN_UNTIL_1_1 = {
    *("topology.view_size", "topology.degree", "topology.servers"),
    *("rule.fanout", "rule.group_attempts", "elevator.hub_count"),
}


def _without_unused(config: Table) -> Table:
    """The configuration without options that its topology and rule do not have.

    Up to schema 1.1 these options were filled in for all topologies and rules.
    """
    topology, rule = (config.get(title, {}) for title in ("topology", "rule"))
    if not topology or "factory" in topology:
        return config
    chosen = [TOPOLOGIES.get(topology.get("name", "")), RULES.get(rule.get("name", ""))]
    kinds = [one.Settings for one in chosen if one is not None]
    used = {full_name(kind, item) for kind in kinds for item in fields(kind)}
    unused = _FILLED_IN_UNTIL_1_1 - used
    return {
        title: {name: one for name, one in values.items() if f"{title}.{name}" not in unused}
        for title, values in config.items()
    }


@dataclass(frozen=True, slots=True)
class Identity:
    """The configuration of a run, and the custom files that affect its results.

    - sources: names and SHA-256 of the files, with the keys of `Chosen.sources`; a missing digest
      is unknown and is not compared
    """

    config: Table
    sources: Mapping[str, str]

    @property
    def cycles(self) -> int:
        """Number of learning cycles; the largest possible one if seconds or bytes end the run."""
        run = self.config["run"]
        return MOST_CYCLES if run.get("seconds") or run.get("megabytes") else int(run["cycles"])

    def difference(self, there: Identity, passed_over: Collection[str] = (NOTHING,)) -> str:
        """The first difference from another run, as the end of a sentence about that run.

        - there: the other run
        - passed_over: fields may differ if their `decides` (`settings.option`) is one of these

        Returns an empty string if there is no difference.
        """
        return next(self._differences(there, passed_over), "")

    def _differences(self, there: Identity, passed_over: Collection[str]) -> Iterator[str]:
        mine, theirs = changed(self.config), changed(there.config)
        for title in dict.fromkeys([*self.config, *theirs]):
            here, before = mine.get(title, {}), theirs.get(title, {})
            kind = SECTIONS.get(title)
            defaults = defaults_of(kind) | _usual(kind) if kind else {}
            for name in dict.fromkeys([*self.config.get(title, {}), *before]):
                there_is, here_is = (one.get(name, defaults.get(name)) for one in (before, here))
                if there_is == here_is:
                    continue
                effect = decides(title, name)
                why = _planned_by_length(self.config) if effect == LENGTH else ""
                if _decides_the_end(self.config, title, name):
                    why = ", and run.until_goal depends on it"
                if why or effect not in passed_over:
                    option = f"{title}.{name}"
                    was, now = shown_value(option, there_is), shown_value(option, here_is)
                    yield f"{option} was {was!r} but is now {now!r}{why}"
        for name, digest in self.sources.items():
            known = there.sources.get(name)
            if name.endswith(DIGEST) and digest and known not in (digest, "", None):
                what = name.removesuffix(DIGEST)
                file = _FILES.get(what, f"the file of your {what}")
                path = _first_changed(self.sources.get(f"{what}_file", ""), digest, known)
                file = "the data set" if what == "samples" and not path else file
                yield f"{file}{f', {path},' if path else ''} has changed since the run started"


def _first_changed(files: str, digests: str, before: str) -> str:
    """The first file whose digest has changed; all files if the number of files has changed."""
    names, now, then = files.split(", "), digests.split(), before.split()
    if not len(names) == len(now) == len(then):
        return files
    return next(name for name, one, other in zip(names, now, then, strict=True) if one != other)


def _decides_the_end(config: Table, title: str, name: str) -> bool:
    """Whether a field that otherwise affects only the record decides when this run ends."""
    is_about_goal = title == "evaluation" or (title, name) == ("task", "goals")
    return is_about_goal and bool(config.get("run", {}).get("until_goal"))


def _planned_by_length(config: Table) -> str:
    """Why the first cycles of a run depend on its length, as the end of a sentence; '' if not."""
    learner = config.get("learner", {})
    if learner.get("schedule", "constant") != "constant":
        return f", and learner.schedule = {learner['schedule']!r} depends on it"
    if 0 < learner.get("warmup", 0) < 1:
        return f", and learner.warmup = {learner['warmup']} is a share of all steps"
    privacy = config.get("privacy", {})
    if privacy.get("epsilon") and not privacy.get("trainings"):
        return ", and the noise for privacy.epsilon was planned from it, without privacy.trainings"
    return ""


def decides(title: str, name: str) -> str:
    """What a field affects, as declared in `settings.option`; RESULTS by default."""
    declared = {item.name: item for item in fields(SECTIONS[title])} if title in SECTIONS else {}
    return declared[name].metadata.get("decides", RESULTS) if name in declared else RESULTS
