"""Imports go downward through the layers, few files import large libraries, names are unique."""

from __future__ import annotations

import ast
import functools
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

import healmpi
from healmpi.config.catalogue import AVERAGES, DATASETS, LEARNERS, MODELS, RULES, TOPOLOGIES
from healmpi.faults.plan import FAULTS
from healmpi.learning.partition import PARTITIONS

ROOT = Path(healmpi.__file__).parent
TOP, TESTS = ROOT.parent, Path(__file__).parent

# From top to bottom. A module may import from its own layer and from those below.
LAYERS = [
    {"launch", "__main__"},
    {"bench"},
    {"realtime"},
    {"simulated"},
    {"hosting"},
    {"results"},
    {"ledger"},
    {"config", "identity", "sections"},
    {"catalogue"},
    {"faults"},
    {"transport", "simulated.network", "simulated.machines", "learning"},
    {"algorithms", "overlay"},
    {"node"},
    {"pace", "lineage"},
    {"state"},
    {"messages", "streams", "cores"},
    {"extension"},
    {"settings", "randomness", "tables", "urls"},
    {"__init__", "earlier"},
]
# Modules of healmpi/results that the analysis package uses.
SHARED = {
    f"healmpi.results.{name}"
    for name in ("schema", "integrity", "reader", "part_integrity", "parts", "scores", "commit")
}

# library -> folders and files that may import it
ALLOWED_IMPORTERS = {
    "mpi4py": {
        "bench/",
        *(
            f"transport/{name}.py"
            for name in (
                "mpi",
                "mpi_channel",
                "mpi_hub_groups",
                "steps",
            )
        ),
        "clocks/realtime/mpi.py",
        "clocks/simulated/idle_ranks.py",
    },
    "torch": {
        "learning/models/",
        "learning/learners/batched.py",
        "learning/learners/ignored_targets.py",
        "learning/learners/cross_entropy.py",
        "learning/learners/text_inputs.py",
        "learning/learners/optimizers.py",
        "learning/learners/convolutions.py",
        "learning/learners/device.py",
        "learning/model.py",
        "learning/tasks/",
        "learning/learners/model_checks.py",
        "learning/task.py",
        "learning/learners/task_checks.py",
        "learning/learners/perceptrons.py",
        "learning/learners/serial.py",
        "learning/learners/vmapped.py",
        "bench/buffers.py",
    },
    **dict.fromkeys(("cryptography", "libipld", "web3"), frozenset(("ledger/",))),
    "h5py": {"results/"},
    "tqdm": {"runs/progress.py"},
}
PURE = (
    "overlay/", "algorithms/", "node.py", "pace.py", "state.py", "messages.py", "streams.py", "settings.py", "catalogue.py", "config.py",
    "sections.py", "faults/plan.py", "faults/kinds.py",
)  # fmt: skip
WORLD_BOUND = {
    "time",
    "socket",
    "subprocess",
    "threading",
    "multiprocessing",
    "os",
    "torch",
    "mpi4py",
    "h5py",
}

FILES = sorted(path.relative_to(ROOT) for path in ROOT.rglob("*.py"))
ALL_FILES = sorted(
    path.relative_to(TOP) for name in ("healmpi", "analysis") for path in (TOP / name).rglob("*.py")
)


@functools.cache
def nodes(path: Path) -> list[ast.AST]:
    """Return all nodes of the syntax tree of a file."""
    return list(ast.walk(ast.parse((TOP / path).read_text(encoding="utf-8"))))


def assert_none(offences: Iterable[str]) -> None:
    """Fail with one line for each offence."""
    found = sorted(offences)
    assert not found, "\n".join(["", *found])


# Imports.


def layer(module: str) -> int:
    """Return the layer of a module, or of its package. module: its dotted name in healmpi."""
    parts = module.split(".")
    names = {parts[0], ".".join(parts[:2])}
    return max(index for index, layer in enumerate(LAYERS) if names & layer)


@functools.cache
def imports(path: Path) -> set[str]:
    """Return the dotted names of all imported modules, except those only for type checking."""
    all_nodes = nodes(path)
    for_types = {
        inner
        for one in all_nodes
        if isinstance(one, ast.If) and getattr(one.test, "id", "") == "TYPE_CHECKING"
        for statement in one.body
        for inner in ast.walk(statement)
    }
    found = set()
    for statement in all_nodes:
        if statement in for_types:
            continue
        if isinstance(statement, ast.Import):
            found |= {name.name for name in statement.names}
        elif isinstance(statement, ast.ImportFrom):
            module, folder = statement.module or "", ".".join(path.parent.parts)
            if statement.level:
                assert f"{folder}.{path.stem}" in SHARED, f"{path}: imports must be absolute"
                module = f"{folder}.{module}".rstrip(".")
            if (TOP / module.replace(".", "/")).is_dir():
                # `from package import module` imports the module.
                found |= {f"{module}.{name.name}" for name in statement.names}
            else:
                found.add(module)
    return found


@functools.cache
def all_imports() -> list[tuple[str, str]]:
    """Return (file, imported module) for all files of healmpi."""
    return [(str(path), name) for path in FILES for name in sorted(imports("healmpi" / path))]


def test_imports_go_downward_only():
    assert_none(
        f"{path} imports {name}, which is in a higher layer"
        for path, name in all_imports()
        if name.startswith("healmpi.")
        and layer(path.removesuffix(".py").replace("/", ".")) > layer(name.removeprefix("healmpi."))
    )


def test_each_library_is_imported_only_where_allowed():
    assert_none(
        f"{path} imports {name}"
        for path, name in all_imports()
        if not path.startswith(tuple(ALLOWED_IMPORTERS.get(name.split(".")[0], ("",))))
    )


def test_protocol_code_imports_no_io_clock_torch_or_mpi():
    assert_none(
        f"{path} imports {name}"
        for path, name in all_imports()
        if path.startswith(PURE) and name.split(".")[0] in WORLD_BOUND
    )


def test_analysis_imports_nothing_of_healmpi():
    assert_none(
        f"{path} imports {name}"
        for path in ALL_FILES
        if path.parts[0] == "analysis"
        for name in imports(path)
        if name.split(".")[0] == "healmpi"
    )


def test_modules_that_the_analysis_uses_import_only_each_other():
    errors = {"ResultsError", "Damage", "Unreachable", "TooManyOpen", "printable"}
    allowed = SHARED | {f"healmpi.results.{name}" for name in errors}
    for module in SHARED:
        found = imports(Path(module.replace(".", "/") + ".py"))
        assert {name for name in found if name.startswith("healmpi")} <= allowed, module


def test_tests_share_helpers_and_import_no_other_tests():
    assert_none(
        f"{path.name} imports {name}"
        for path in TESTS.glob("*.py")
        for name in imports(path)
        if name.startswith("test_")
    )


# Names. Only the file that declares a topology, rule or other choice may contain its name.


NAMED = {*TOPOLOGIES, *RULES} - {"none"}
HOMONYMS = {
    "allreduce": ("healmpi/bench/",),
    "complete": ("healmpi/results/", "analysis/"),
    "elevator": (
        "analysis/healmpi_analysis/published/",
        "healmpi/aliases.py",
        "healmpi/overlay/elevator/node.py",
    ),
    "uniform": ("healmpi/clocks/simulated/",),
}
"""Files in which a name of a topology or rule means something else: whether a run is complete, an
algorithm of a publication, a suite, a section of the settings, a probability distribution, or the
collective of MPI.
"""


def declared_in(kind: type) -> str:
    """Return the file of a class, as in ALL_FILES."""
    return kind.__module__.replace(".", "/") + ".py"


def declaring(name: str) -> set[str]:
    return {declared_in(catalogue[name]) for catalogue in (TOPOLOGIES, RULES) if name in catalogue}


def text(node: ast.AST | None) -> str | None:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else None


def names_used(path: Path) -> Iterator[str]:
    """Yield place and name of each topology or rule that a file mentions but does not declare."""
    for node in nodes(path):
        name = text(node)
        if (
            name in NAMED
            and str(path) not in declaring(name)
            and not str(path).startswith(HOMONYMS.get(name, ("-",)))
        ):
            yield f"{path}:{node.lineno}: {name!r}"


def test_no_code_mentions_a_topology_or_rule_by_name():
    assert_none(offence for path in ALL_FILES for offence in names_used(path))


def test_the_search_for_names_finds_them_in_any_expression(tmp_path):
    lines = [
        'a == "ring"', 'a in ("star", b)', 'f(x="gossip")', 'f("elevator")', '{"chord": 1}', '{1: ["fedlay"]}', 'b["random-regular"]',
        'c = "multi-star"', "match a:\n    case 'uniform': pass", "match a:\n    case 'central' | 'newscast': pass",
    ]  # fmt: skip
    (tmp_path / "a.py").write_text("\n".join([*lines, 'a = "a ring, or a star"', 'f("none")']))
    assert len(list(names_used(tmp_path / "a.py"))) == 11


@functools.cache
def declarations() -> list[tuple[str, str, str]]:
    """Return (file, name, class) for each class that declares a `name`."""
    found = []
    for path in FILES:
        for node in nodes("healmpi" / path):
            if isinstance(node, ast.ClassDef):
                found += [
                    (str(path), name, node.name) for name in filter(None, map(own_name, node.body))
                ]
    return found


def own_name(statement: ast.stmt) -> str | None:
    if isinstance(statement, ast.AnnAssign) and getattr(statement.target, "id", "") == "name":
        return text(statement.value)
    if isinstance(statement, ast.Assign) and any(
        getattr(target, "id", "") == "name" for target in statement.targets
    ):
        return text(statement.value)
    return None


@pytest.mark.parametrize(
    ("place", "catalogue"),
    [
        ("overlay/", TOPOLOGIES), ("algorithms/averages/", AVERAGES), ("algorithms/", RULES), ("learning/datasets/", DATASETS),
        ("learning/models/", MODELS), ("learning/learners/kinds.py", LEARNERS), ("learning/partition.py", PARTITIONS),
        ("faults/kinds.py", FAULTS),
    ],
    ids=str,
)  # fmt: skip
def test_every_choice_is_declared_once(place, catalogue):
    inner = "algorithms/averages/" if place == "algorithms/" else "-"
    here = {
        name: one
        for path, name, one in declarations()
        if path.startswith(place) and not path.startswith(inner)
        if name
    }
    names = [
        name
        for path, name, _ in declarations()
        if path.startswith(place) and not path.startswith(inner)
        if name
    ]
    assert sorted(names) == sorted(catalogue), "names must be unique and in the catalogue"
    for name, kind in catalogue.items():
        assert (
            here[name] == kind.__name__
            and kind.name == name
            and declared_in(kind).startswith(f"healmpi/{place}")
        )
