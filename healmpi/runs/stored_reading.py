"""How a run has read its data, as its results record that.

NETWORK_FACTS has all that a network needs: shapes, features, scaling and classes. Runs up to version
0.6.0 have only DESCRIPTION, the line that they printed.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from healmpi.config.configuration import Config
from healmpi.datasets.data import MASK, Dataset
from healmpi.datasets.formats.tables import TableData, TablesInMemory
from healmpi.files.nesting import parse_json
from healmpi.learning.learners.learner import Learner
from healmpi.learning.models import files
from healmpi.learning.models.huggingface import pad_tokens
from healmpi.results.final_models import NETWORK_FACTS

DESCRIPTION = "data_read"

Label = str | tuple[int, ...]
"""A value of `data.label`."""

_LONGEST_FACTS = 2**24


def facts(learner: Learner, extras: Iterable[str]) -> dict[str, str]:
    """NETWORK_FACTS of a run. extras: the names of those that its tokens have."""
    data = learner.dataset
    # A learner stacks the extras behind the tokens.
    shape = data.input_shape if data.has_tokens else data.train_x.shape[1:]
    network = _network_of_transformers(learner)
    known = {
        "arrays": [
            [str(data.train_x.dtype), shape],
            [str(data.train_y.dtype), data.train_y.shape[1:]],
        ],
        "extras": [*extras],
        "pad_tokens": pad_tokens.configured(network, "pad")[:1] if network is not None else [],
        "classes": data.classes,
        "facts": files.facts_of(data) | learner.task.facts(),
        "encoding": dict(data.encoding),
        "may_lack_channel": data.may_lack_channel,
    }
    text = json.dumps(known, default=lambda array: np.asarray(array).tolist())
    return {NETWORK_FACTS: text} if len(text) <= _LONGEST_FACTS else {}


def learner_without_samples(config: Config, stored: str) -> Learner | None:
    """A learner that can build the network of a run; None if its NETWORK_FACTS are unusable."""
    try:
        known = parse_json(stored)
        meaning = known["facts"]
        x, y = (np.zeros((2, *shape), kind) for kind, shape in known["arrays"])
        extras = dict.fromkeys(known.get("extras", ()), np.zeros_like(x))
        if MASK in extras:
            extras[MASK] = np.ones_like(x)
        labels = meaning.get("classes") or meaning["targets"]
        are_numbered = labels == [*map(str, range(known["classes"]))]
        data = Dataset(
            name="stored",
            train_x=x,
            train_y=y,
            test_x=x,
            test_y=y,
            classes=known["classes"],
            input_shape=tuple(meaning["input_shape"]),
            mean=np.array(meaning.get("mean", 0.0)),
            std=np.array(meaning.get("std", 1.0)),
            labels=() if are_numbered else tuple(labels),
            features=tuple(meaning.get("features", ())),
            train_extras=extras,
            test_extras=extras,
            is_running_text=x.dtype == np.int64,
            encoding=known.get("encoding", {}),
            may_lack_channel=known.get("may_lack_channel", False),
        )
    except LookupError, TypeError, ValueError:
        return None
    chosen = config.chosen
    shards = {0: np.arange(2)}
    learner = chosen.learner.make(
        config.run.seed, config.model.initial, chosen.model, data, shards, task=chosen.task
    )
    learner.task.adopt(meaning)
    for pad in known.get("pad_tokens", ()):
        pad_tokens.configure(_network_of_transformers(learner), pad)
    return learner


def _network_of_transformers(learner: Any) -> Any:
    return pad_tokens.network_in(learner.flat.module) if learner.dataset.has_tokens else None


def label_of(provenance: Mapping[str, Any]) -> Label:
    """The label of a run on a table; else ''. Version 0.6.0 chose one where this version asks."""
    text = str(provenance.get(DESCRIPTION, ""))
    if one_hot := re.search(r"; label: columns (\d+) to (\d+), one-hot", text):
        return tuple(range(int(one_hot[1]), int(one_hot[2]) + 1))
    phrase = re.search(r"; label: (column .*?)(?:;|$)", text)
    numbers = re.findall(r"(?:^|, )column (\d+)", phrase[1]) if phrase else []
    return tuple(map(int, numbers)) or ""


def lacks_label(config: Config) -> bool:
    """Whether a resolved configuration reads a table without `data.label`."""
    return config.data.label == "" and isinstance(config.chosen.data, TablesInMemory | TableData)


def keep_label(config: Config, label: Label) -> None:
    """Let a configuration that lacks a label read its table with that of a run."""
    data = config.chosen.data
    if not (label and lacks_label(config)):
        return
    if isinstance(data, TablesInMemory):
        data.table_settings = replace(data.table_settings, label=label)
    else:
        data.settings = replace(data.settings, label=label)


def difference(before: Mapping[str, Any], now: Mapping[str, Any], with_samples: bool = True) -> str:
    """How two runs differ in the data that they have read; '' if they do not.

    - before, now: their attributes of /provenance
    - with_samples: whether the samples count too, and not only their features and classes
    """
    there, here = (_described(str(facts.get(DESCRIPTION, ""))) for facts in (before, now))
    for what in there:
        if what in here and there[what] != here[what] and (with_samples or what != "samples"):
            return f"the {what} were {there[what]} but are now {here[what]}"
    if with_samples and NETWORK_FACTS in before:
        stored, read = (parse_json(facts.get(NETWORK_FACTS, "{}")) for facts in (before, now))
        if stored["facts"] != read.get("facts"):
            return "the features, their scaling or the classes differ"
    return ""


def _described(text: str) -> dict[str, str]:
    """What the descriptions of all versions say about the data."""
    patterns = {
        "features": r"samples of ([\d,]+) feature",
        "classes": r"(\d+) classes",
        "samples": r"([\d,]+) samples of",
    }
    found = {what: re.search(pattern, text) for what, pattern in patterns.items()}
    described = {what: match[1].replace(",", "") for what, match in found.items() if match}
    while (bare := re.sub(r" ?\([^()]*\)", "", text)) != text:
        text = bare
    if columns := re.search(r"; features: (?!column \d)(.*?)(?: and \d+ more|;|$)", text):
        described["columns"] = columns[1]
    return described
