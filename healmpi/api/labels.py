"""Short names for runs that tell them apart."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

from healmpi.api.inputs import flat
from healmpi.config.identity import decides
from healmpi.results.overview import Overview
from healmpi.settings import NOTHING, RECORD, toml_value

SEED = "run.seed"


def title(run: Overview) -> str:
    """The algorithm of a run, or its name in a suite."""
    return _short(run.title)


def of(runs: Sequence[Overview]) -> list[str]:
    """A label for each run: its title, and as few options as make it unique, but never the seed."""
    labels = [title(run) for run in runs]
    options_of_runs = [_options(run) for run in runs]
    names = dict.fromkeys(name for options in options_of_runs for name in options)
    # Other options follow from the number of nodes, so that comes first.
    for name in sorted(names, key=lambda name: not name.startswith("run.")):
        texts = [options.get(name, "none") for options in options_of_runs]
        kinds = Counter(label for label, _ in set(zip(labels, texts, strict=True)))
        for place, (label, text) in enumerate(zip(labels, texts, strict=True)):
            if kinds[label] > 1:
                labels[place] = f"{label}, {_called(name)} = {text}"
    return _numbered(labels)


def _numbered(labels: Sequence[str]) -> list[str]:
    """Add (1), (2) and so on to the labels that occur more than once."""
    totals = Counter(labels)
    seen = Counter[str]()
    numbered = []
    for label in labels:
        seen[label] += 1
        numbered.append(f"{label} ({seen[label]})" if totals[label] > 1 else label)
    return numbered


def is_setting(option: str) -> bool:
    """Whether an option affects the results, and is not the seed."""
    section, _, field = option.partition(".")
    return option != SEED and decides(f"{section}.{field}") not in (NOTHING, RECORD)


def _options(run: Overview) -> dict[str, str]:
    """The options that affect the results, as texts. What a section selects is one option."""
    options: dict[str, Any] = {}
    for name, value in flat(run.config).items():
        section, _, field = name.partition(".")
        if isinstance(value, dict):
            options |= {f"{name}.{key}": entry for key, entry in value.items()}
        elif field in ("name", "dataset", "factory"):
            options[section] = run.config[section].get("factory") or options.get(section) or value
        elif is_setting(name):
            options[name] = value
    return {
        name: _short(value) if isinstance(value, str) and value else toml_value(value)
        for name, value in options.items()
    }


def _called(name: str) -> str:
    """An option without its section, unless its own name says too little."""
    last = name.rpartition(".")[2]
    return name if last == "kind" or name == "evaluation.nodes" else last


def _short(text: str) -> str:
    """Leave out the digest in the names of live objects."""
    return re.sub(r"python:(\w+)@[0-9a-f]{8}", r"\1", text)
