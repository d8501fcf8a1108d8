"""Imports go downward and form no circle, few files import large libraries, names are unique.

All imports count: also those in functions, for type checking, and by `import_module`.
"""

from __future__ import annotations

import ast
import functools
import itertools
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import networkx
import packages
import pytest
from packages import ROW_OF, imports, imports_of, module_graph, package_of

from healmpi.config.catalogue import AVERAGES, DATASETS, LEARNERS, MODELS, RULES, TOPOLOGIES
from healmpi.datasets.partition import PARTITIONS
from healmpi.faults.plan import FAULTS

pytestmark = pytest.mark.gate

TOP = packages.ROOT
ROOT, TESTS = TOP / "healmpi", TOP / "tests"

COMPUTED_IMPORTS = {
    "__init__.py": "the module of a public name, when that is first used",
    "bench/benchmarks/__init__.py": "the files of its own folder",
    "cli/dispatch.py": "the file of the command, in its own folder",
    "ledger/optional_packages.py": "packages that may not be installed",
    "peer/launch/callbacks.py": "the callback of the trainer that a script uses",
    "plugins/finding.py": "the files of the package that it is given, and those of users",
}
"""Files that import modules whose names they compute, which the graph cannot show."""

# Modules of healmpi that the analysis package uses.
SHARED = {
    f"healmpi.results.{name}"
    for name in (
        "schema",
        "integrity",
        "file_digest",
        "reader",
        "part_integrity",
        "packing",
        "part_texts",
        "part_file",
        "part_copies",
        "parts",
        "joining",
        "validation",
        "upgrade",
        "scores",
        "curves",
        "bench_file",
        "caveats",
        "class_claim",
        "commit",
        "hosting",
        "peer_log",
        "peer_events",
    )
} | {
    "healmpi.files.atomic",
    "healmpi.files.locks",
    "healmpi.files.standard_streams",
    "healmpi.files.stored_options",
}

# library -> folders and files that may import it
ALLOWED_IMPORTERS = {
    "mpi4py": ("bench/", "transport/mpi/", "peer/transport/mailbox.py", "clocks/realtime/mpi.py", "clocks/simulated/idle_ranks.py"),
    "torch": (
        "learning/", "datasets/", "peer/demo/", "peer/training/model/", "peer/privacy/dp_sgd/", "peer/integrations/sites/",
        "peer/simulation/team.py", "api/result.py", "peer/peer.py", "bench/buffers.py", "peer/integrations/trainers/",
        "peer/training/sampler.py", "peer/privacy/change_detector.py", "peer/stages/generators.py", "peer/stages/tensors.py",
        "peer/training/marks.py", "peer/training/reseeding.py",
    ),
    "cryptography": ("ledger/", "peer/keys/certificates.py"),
    **dict.fromkeys(("libipld", "web3"), ("ledger/",)),
    "h5py": ("results/",),
    "numba": ("algorithms/codecs/kernel.py", "machine/compiler.py"),
    "llvmlite": ("machine/compiler.py", "machine/machine_code.py"),
    "healmpi_analysis": ("api/comparison.py",),
    "fcntl": ("files/locks.py", "peer/launch/addresses.py"),
    "zmq": ("transport/tcp/", "peer/keys/links.py"),
    "tqdm": ("runs/progress.py",),
}  # fmt: skip
PURE = (
    "overlay/", "algorithms/", "config/", "node/", "state.py", "messages.py",
    "streams.py", "settings.py",
    "faults/plan.py", "faults/kinds.py", "peer/round/",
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


@functools.cache
def all_imports() -> list[tuple[str, str]]:
    """Return (file, imported module) for all files of healmpi."""
    return [(str(path), name) for path in FILES for name in sorted(imports_of("healmpi" / path))]


@pytest.fixture(scope="module", autouse=True)
def _parsed_files():
    """Fill the caches, so that their cost counts for every test."""
    all_imports()
    declarations()


def test_every_kind_of_import_is_found():
    source = """
import healmpi.node
from . import schema
from healmpi.results import ResultsError, merge
if TYPE_CHECKING:
    from healmpi.node.pace import Pace
def later():
    from ..state import Stateful
    importlib.import_module("healmpi.streams")
"""
    found = {name.removeprefix("healmpi.") for name in imports(source, "healmpi.results")}
    assert found == {
        "node",
        "results.schema",
        "results",
        "results.merge",
        "node.pace",
        "state",
        "streams",
    }


def test_imports_go_downward_only():
    assert_none(
        f"{one} imports {other}, which is not in a lower layer"
        for one, other in module_graph().edges
        if package_of(one) != package_of(other)
        and ROW_OF[package_of(one)] >= ROW_OF[package_of(other)]
    )


def test_imports_form_no_circle():
    groups = networkx.strongly_connected_components(module_graph())
    assert_none(", ".join(sorted(group)) for group in groups if len(group) > 1)


def test_the_library_needs_nothing_that_runs_a_benchmark():
    graph = module_graph()
    library = [name for name in graph if package_of(name) == "peer"]
    chains = networkx.multi_source_dijkstra_path(graph, library)
    assert_none(
        " imports ".join(chain)
        for name, chain in chains.items()
        if package_of(name) in ("api", "suites", "runs", "clocks", "engine")
    )


@pytest.mark.parametrize(
    "folders",
    [
        ["training", "privacy"],
        [f"training.model.{name}" for name in ("vector", "carried", "optimizers", "steps")],
    ],
    ids=["privacy", "model"],
)
def test_these_folders_of_the_library_import_only_those_before_them(folders):
    prefixes = [f"healmpi.peer.{folder}." for folder in folders]
    assert_none(
        f"{one} imports {other}"
        for lower, higher in itertools.combinations(prefixes, 2)
        for one, other in module_graph().edges
        if one.startswith(lower) and f"{other}.".startswith(higher)
    )


def test_only_the_listed_files_compute_what_they_import():
    computing = {
        str(path)
        for path in FILES
        for node in nodes("healmpi" / path)
        if packages.is_import_call(node) and not isinstance(node.args[0], ast.Constant)
    }
    assert computing == set(COMPUTED_IMPORTS)


def test_the_diagram_shows_all_packages_and_their_imports():
    assert set(ROW_OF) == {package_of(name) for name in packages.modules()}
    assert packages.PICTURE.read_text(encoding="utf-8") == packages.picture(), (
        "update it with python docs/generators/packages.py"
    )


def test_the_folders_of_the_tests_are_those_of_the_source():
    folders = {path.parent.relative_to(TESTS) for path in TESTS.rglob("test_*.py")}
    beside = {"analysis", "docs", "jobs", "support"}
    assert_none(
        str(folder)
        for folder in folders
        if not (ROOT / folder / "__init__.py").exists() and folder.parts[0] not in beside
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


def test_the_protocol_of_peers_gets_time_randomness_and_transport_from_outside():
    banned = WORLD_BOUND | {"queue", "secrets", "datetime"}
    drivers = (
        "healmpi.transport.tcp",
        "healmpi.peer.keys",
        "healmpi.peer.transport",
        "healmpi.peer.training",
    )
    assert_none(
        f"{path} imports {name}"
        for path, name in all_imports()
        if path.startswith("peer/protocol/")
        if name.split(".")[0] in banned or name.startswith(drivers)
    )


def test_analysis_imports_nothing_of_healmpi():
    """Its results.py and files.py load the shared modules by path, and name them for mypy."""
    assert_none(
        f"{path} imports {name}"
        for path in ALL_FILES
        if path.parts[0] == "analysis" and path.parts[2:] not in (("results.py",), ("files.py",))
        for name in imports_of(path)
        if name.split(".")[0] == "healmpi"
    )


def test_modules_that_the_analysis_uses_import_only_each_other():
    allowed = SHARED | {"healmpi.results", "healmpi.files", "healmpi.files.nesting"}
    for module in SHARED:
        found = imports_of(Path(module.replace(".", "/") + ".py"))
        assert {name for name in found if name.startswith("healmpi")} <= allowed, module


def test_benchmarks_need_nothing_of_the_tests():
    benchmarks = TOP / "jobs" / "benchmarks"
    own = {path.stem for path in benchmarks.iterdir()}
    banned = {"pytest", "support", *(path.stem for path in (TESTS / "support").glob("*.py"))} - own
    paths = [path.relative_to(TOP) for path in benchmarks.rglob("*.py")]
    assert_none(
        f"{path} imports {name}"
        for path in paths
        for name in imports_of(path)
        if name.split(".")[0] in banned
    )
    assert_none(f"{path} names tests/" for path in paths if "tests" in map(text, nodes(path)))


def test_tests_share_helpers_and_import_no_other_tests():
    assert_none(
        f"{path.name} imports {name}"
        for path in (one.relative_to(TOP) for one in TESTS.rglob("*.py"))
        # Only files that name a test module need to be parsed.
        if re.search(rb"test_(?<!def test_)", (TOP / path).read_bytes())
        for name in imports_of(path)
        if name.startswith("test_")
    )


# Names. Only the file that declares a topology, rule or other choice may contain its name.


NAMED = {*TOPOLOGIES, *RULES} - {"none"}
HOMONYMS = {
    "allreduce": ("healmpi/bench/",),
    "heal": ("analysis/", "healmpi/config/protocol/sections.py"),
    "complete": ("healmpi/results/", "analysis/"),
    "elevator": (
        "analysis/healmpi_analysis/inherited_options.py",
        "analysis/healmpi_analysis/published/",
        "analysis/healmpi_analysis/study/options.py",
        "healmpi/config/protocol/checks.py",
        "healmpi/overlay/elevator/node.py",
    ),
    "roster": (
        "healmpi/engine/checkpoints/migrations/heal_fast_format_6.py",
        "healmpi/overlay/roster/node.py",
    ),
    "uniform": ("healmpi/network/",),
}
"""Files in which a name of a topology or rule means something else: whether a run is complete, an
algorithm, a suite, a section of the settings, a probability distribution, a kind of
message, the collective of MPI, or a stored attribute.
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
    # The door for stored configurations knows the names that old files have.
    files = [path for path in ALL_FILES if path.name != "stored_options.py"]
    assert_none(offence for path in files for offence in names_used(path))


def test_the_search_for_names_finds_them_in_any_expression(tmp_path):
    lines = [
        'a == "ring"', 'a in ("star", b)', 'f(x="gossip")', 'f("elevator")', '{"chord": 1}', '{1: ["fedlay"]}', 'b["random-regular"]',
        'c = "multi-star"', "match a:\n    case 'uniform': pass", "match a:\n    case 'heal' | 'newscast': pass",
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
        ("overlay/", TOPOLOGIES), ("algorithms/averages/", AVERAGES), ("algorithms/", RULES), ("datasets/", DATASETS),
        ("learning/models/", MODELS), ("learning/learners/kinds.py", LEARNERS), ("datasets/partition.py", PARTITIONS),
        ("faults/kinds.py", FAULTS),
    ],
    ids=str,
)  # fmt: skip
def test_every_choice_is_declared_once(place, catalogue):
    inner = {"algorithms/": "algorithms/averages/", "datasets/": "datasets/partition.py"}.get(
        place, "-"
    )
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
