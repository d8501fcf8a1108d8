"""Aliases for names of earlier versions, so that programs and scripts that use them keep working.

The targets are imported when they are first used, so that `import healmpi` stays fast.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec

TYPE_CHECKING = False  # as in `typing`, whose import takes longer than that of healmpi
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from types import ModuleType
    from typing import Any

GRAPHS = "chord complete dumbbell fedlay multi_star random_regular ring single star"

ROBUST_AVERAGES = (
    "centred_clipping clipped_gossip cs_plus geometric_median krum mda median nna trimmed_mean"
)

MODULES = {
    "healmpi.cli": "healmpi.launch.cli",
    "healmpi.run": "healmpi.launch.run_one",
    "healmpi.launch.arguments": "healmpi.launch.cli",
    "healmpi.launch.input_checks": "healmpi.launch.preparation",
    "healmpi.launch.run": "healmpi.launch.run_one",
    "healmpi.suite": "healmpi.launch.suite",
    **{f"healmpi.overlay.{name}": "healmpi.overlay.static" for name in GRAPHS.split()},
    **{
        f"healmpi.algorithms.averages.{name}": "healmpi.algorithms.averages.robust"
        for name in ROBUST_AVERAGES.split()
    },
    "healmpi.learning.datasets.idx": "healmpi.learning.datasets.mnist",
    "healmpi.learning.datasets.mnist10k": "healmpi.learning.datasets.mnist",
    "healmpi.algorithms.fedasync": "healmpi.algorithms.asynchronous_server",
    "healmpi.algorithms.fedbuff": "healmpi.algorithms.asynchronous_server",
}

ATTRIBUTES = {
    "healmpi.config.ConfigError": lambda: import_module("healmpi.settings").UsageError,
    "healmpi.config.to_toml": lambda: import_module("healmpi.config").Config.to_toml,
    "healmpi.learning.datasets.load": lambda: (
        lambda section, seed: _chosen("data", section).load(seed)
    ),
    "healmpi.learning.models.build": lambda: (
        lambda section, *sizes: _chosen("model", section).build(*sizes)
    ),
    "healmpi.learning.models.FlatModel": lambda: (
        import_module("healmpi.learning.models.flat").FlatModel
    ),
}
"""Attributes of modules. The modules get them from `attributes_of`."""

SECTIONS = {"heal": "rule"}
OPTIONS = {"elevator.view_size": "topology.view_size"}
"""Earlier names in a configuration, and today's."""

EXPERIMENTS = {
    "S": (r"(spambase-\w+-\w+)-s1", r"\1"),
    "elevator": (r"(\w+-\w+)-lockstep-(n\d+-s[123])", r"\1-\2"),
}
"""For each shipped suite: a pattern for names of experiments, and their earlier names."""

REMOVED_EXPERIMENTS = {
    "S": """
        [base]
        run = { nodes = 20, cycles = 5 }
        data.dataset = "mnist10k"
        faults.crash_cycle = 3
        evaluation.nodes = 5
        results.views_every = 5
        [axes]
        task.mnist10k = {}
        algorithm = ["federated", "gossip", "epidemic", "fedlay", "heal"]
        scenario = { none = {}, hubs = { faults.crash_hubs = "all" } }
        [[exclude]]
        algorithm = ["gossip", "epidemic", "fedlay"]
        scenario = "hubs"
    """,
}
"""For each shipped suite: a suite file of the experiments that now run only if they are named."""


def _chosen(title: str, section: Any) -> Any:
    """The object that a section of the configuration describes, with defaults in all others."""
    config = import_module("healmpi.config").Config()
    return getattr(type(config)(config.sections | {title: section}).resolve().chosen, title)


def attributes_of(module: str) -> Callable[[str], Any]:
    """A function `__getattr__` for this module."""

    def get(name: str) -> Any:
        found = ATTRIBUTES.get(f"{module}.{name}")
        if found is None:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return found()

    return get


def option_name(name: str) -> str:
    """Today's name of the option 'section.field'."""
    title, dot, rest = name.partition(".")
    return OPTIONS.get(name, SECTIONS.get(title, title) + dot + rest)


def renamed(table: Mapping[str, Any]) -> dict[str, Any]:
    """A configuration's tables with today's names. `table` is not changed.

    Raises UsageError if an option has different values under its two names.
    """
    refusal = import_module("healmpi.settings").UsageError
    found = {title: dict(one) if isinstance(one, dict) else one for title, one in table.items()}
    for title, values in table.items():
        if not isinstance(values, dict):
            if title in SECTIONS:
                raise refusal(title, values, f"expected a table, as for {SECTIONS[title]!r}")
            continue
        for name, value in values.items():
            old = f"{title}.{name}"
            if (new := option_name(old)) == old:
                continue
            section, _, field = new.partition(".")
            there = found.setdefault(section, {})
            if not isinstance(there, dict):
                raise refusal(section, there, "expected a table")
            if there.setdefault(field, value) != value:
                allowed = f"it is an earlier name of {new}, which is {there[field]!r}; set only one"
                raise refusal(old, value, allowed)
            del found[title][name]
        if title in SECTIONS:
            del found[title]
    return found


def experiment_name(suite: str, name: str) -> str:
    """The earlier name of an experiment of a shipped suite; the current name if it has no other."""
    import re

    pattern, older = EXPERIMENTS.get(suite, ("", ""))
    found = re.fullmatch(pattern, name)
    return found.expand(older) if found else name


class _Modules:
    """Finds modules by their earlier names. Python calls it after all other finders."""

    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        return ModuleSpec(name, _Modules) if name in MODULES else None  # type: ignore[arg-type]

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        return None

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        # After this function, Python uses the module that is in sys.modules.
        sys.modules[module.__name__] = import_module(MODULES[module.__name__])


sys.meta_path.append(_Modules)
