"""The options of a run that its user has set, for the paragraph of method."""

import json
import re
from typing import Any

from healmpi_analysis.files import stored_options
from healmpi_analysis.groups import is_own, name_of
from healmpi_analysis.records import Record
from healmpi_analysis.results import printable, without_digests
from healmpi_analysis.scenario import FAULT_FREE, MOST_ENTRIES

_IN_WORDS = re.compile(
    r"""run\.(nodes|seed|cycles|seconds|megabytes)
    | data\.(dataset|file|factory|partition|alpha|shards_per_node) | partition\.factory
    | model\.(name|factory)
    | learner\.(optimizer|learning_rate|schedule|momentum|weight_decay|batch_size|local_.*)
    | clock\.kind | (network|compute)\.profile
    | faults\.(\w+_(fraction|cycle) | plan | plan\[\d+\]\.(kind|fraction|(last_)?cycle))
    """,
    re.VERBOSE,
)
"""The options that the other sentences of the paragraph give, or the name of a scenario."""

_WITHOUT_EFFECT = ("results.", "limits.")

_INHERITED_IN = {
    "rule": "rule.factory",
    "topology": "topology.factory",
    "elevator": "topology.factory",
}
"""The sections from which a custom class can inherit options, and the option that names the class."""

_GENERAL = ("name", "heals", "server_draws", "failures_abort")
"""Fields of these sections that belong to no class."""


def further_options(run: Record) -> list[str]:
    """Return 'name = value' for each option that has an effect, and is not told in words.

    These are the options that the user has set, and all that a custom class declares: a reader
    cannot look up their defaults. Nor does the name of a custom class imply the options that it
    inherits, so those that differ from their first default are there too.
    """
    config, provenance = run.facts.config, run.facts.provenance
    values = stored_options.by_name(config)
    given = stored_options.given_in(provenance, config)
    unused = stored_options.unused_in(provenance)
    inherited = _inherited(config)
    return [
        f"{name} = {_shown(value)}"
        for name, value in values.items()
        if (name in given or name in inherited or _is_custom(name))
        and name not in unused
        and not name.startswith(_WITHOUT_EFFECT)
        and not _is_told(name, value, run)
    ]


def _inherited(config: stored_options.Table) -> set[str]:
    """The options in the sections of a custom topology or rule that differ from their first default."""
    changed = stored_options.by_name(stored_options.changed(config))
    return {
        f"{section}.{field}"
        for section, factory in _INHERITED_IN.items()
        for field in config[section]
        if factory in changed and f"{section}.{field}" in changed and field not in _GENERAL
    }


def _is_custom(name: str) -> bool:
    """Whether the option is in a table of a custom class."""
    section, *tables, field = name.split(".")
    if not (tables and tables[0].endswith("options")):
        return False
    # A custom data set, task or model has there also what it inherits from a shipped one.
    is_of_algorithm = section in _INHERITED_IN and tables[0] == "options"
    return is_of_algorithm or field not in stored_options.first_defaults().get(section, {})


def _is_told(name: str, value: Any, run: Record) -> bool:
    if name == "run.algorithm":
        return value in ("custom", name_of(run).lower())
    if name in ("topology.name", "topology.factory"):
        return is_own(run)
    if name.startswith("faults.") and run.scenario == FAULT_FREE:
        return True
    if name.startswith("faults.plan[") and len(run.facts.config["faults"]["plan"]) > MOST_ENTRIES:
        return False  # the scenario has only a summary
    return bool(_IN_WORDS.fullmatch(name))


def _shown(value: Any) -> str:
    text = value if value and isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return printable(without_digests(text), None)
