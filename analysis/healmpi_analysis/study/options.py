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


def further_options(run: Record) -> list[str]:
    """Return 'name = value' for each option that has an effect, and is not told in words.

    These are the options that the user has set, and all that a custom class declares: a reader
    cannot look up their defaults.
    """
    config, provenance = run.facts.config, run.facts.provenance
    values = stored_options.by_name(config)
    given = stored_options.given_in(provenance, config)
    unused = stored_options.unused_in(provenance)
    return [
        f"{name} = {_shown(value)}"
        for name, value in values.items()
        if (name in given or _is_custom(name))
        and name not in unused
        and not name.startswith(_WITHOUT_EFFECT)
        and not _is_told(name, value, run)
    ]


def _is_custom(name: str) -> bool:
    """Whether a custom class declares the option, and has not inherited it from a shipped one."""
    section, *tables, field = name.split(".")
    is_in_table = bool(tables) and tables[0].endswith("options")
    return is_in_table and field not in stored_options.first_defaults().get(section, {})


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
