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
    labels = [title(one) for one in runs]
    options = [_options(one) for one in runs]
    names = dict.fromkeys(name for one in options for name in one)
    # Other options follow from the number of nodes, so that comes first.
    for name in sorted(names, key=lambda name: not name.startswith("run.")):
        texts = [one.get(name, "none") for one in options]
        kinds = Counter(label for label, _ in set(zip(labels, texts, strict=True)))
        for place, (label, text) in enumerate(zip(labels, texts, strict=True)):
            if kinds[label] > 1:
                labels[place] = f"{label}, {_called(name)} = {text}"
    all_of, seen = Counter(labels), Counter[str]()
    for place, label in enumerate(labels):
        seen[label] += 1
        labels[place] += f" ({seen[label]})" if all_of[label] > 1 else ""
    return labels


def is_setting(option: str) -> bool:
    """Whether an option affects the results, and is not the seed."""
    section, _, field = option.partition(".")
    return option != SEED and decides(section, field) not in (NOTHING, RECORD)


def _options(run: Overview) -> dict[str, str]:
    """The options that affect the results, as texts. What a section selects is one option."""
    found: dict[str, Any] = {}
    for name, value in flat(run.config).items():
        section, _, field = name.partition(".")
        if isinstance(value, dict):
            found |= {f"{name}.{key}": one for key, one in value.items()}
        elif field in ("name", "dataset", "factory"):
            found[section] = run.config[section].get("factory") or found.get(section) or value
        elif is_setting(name):
            found[name] = value
    return {
        name: _short(value) if isinstance(value, str) and value else toml_value(value)
        for name, value in found.items()
    }


def _called(name: str) -> str:
    """An option without its section, unless its own name says too little."""
    last = name.rpartition(".")[2]
    return name if last == "kind" or name == "evaluation.nodes" else last


def _short(text: str) -> str:
    """Leave out the digest in the names of live objects."""
    return re.sub(r"python:(\w+)@[0-9a-f]{8}", r"\1", text)
