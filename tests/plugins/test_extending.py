"""Custom classes of docs/extending.md work on any number of ranks, and mistakes are explained."""

import re
import shutil
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.launch import ROOT, SUPPORT, healmpi, healmpi_mpi, mpirun, python, run_command, sets
from support.results.compare import assert_same, assert_same_on_ranks, tables
from support.runs.simulate import bits, execute, in_pieces, simulate

from healmpi.config.configuration import Config
from healmpi.engine.guard import RunFailed
from healmpi.job.ranks import Ranks, Refused
from healmpi.plugins.finding import find, source_of
from healmpi.results import info
from healmpi.runs import run_one
from healmpi.runs.preparation import prepare
from healmpi.settings import UsageError
from healmpi.suites import suite_file

FLAVOURS = ["openmpi", "mpich"]
EXAMPLES = ROOT / "docs" / "examples"
MISTAKES = SUPPORT / "extensions"
SUITES = {"suite.toml", "variants.toml"}
CONFIGURATIONS = sorted(path.stem for path in EXAMPLES.glob("*.toml") if path.name not in SUITES)
DOCS = "".join(
    (ROOT / "docs" / f"{name}.md").read_text()
    for name in ("extending", "changing-heal", "data", "models")
)

# Options that the runs have in common. All results are audited.
OWN_DATA = [
    "data.factory=counts:Counts",
    "data.options.scaling=log",
    "model.factory=small_net:SmallNet",
    "model.options.hidden=4",
]
SMALL = ["run.nodes=11", "run.cycles=6", "results.audit=on"]
AUDITED = ["data.dataset=spambase", "results.audit=on"]
# Crashes, newcomers and lost messages.
HARD = [
    "faults.loss_fraction=0.1",
    'faults.plan=[{cycle=2, nodes=[7], point="after_send"}, {cycle=3, nodes=[0]}, '
    '{kind="churn", cycle=4, fraction=0.2}]',
]
TREE = ["topology.factory=tree:Tree", "topology.options.branching=3"]
MEET = [
    "topology.factory=introductions:Introductions",
    "topology.options.view_size=4",
    "topology.options.passed_on=1",
]
PULL = ["rule.factory=pull:Pull", "rule.options.asked=3"]
MEDIAN = ["rule.average=median:Median", "rule.average_options.middle=0.4"]
KRUM = ["rule.average=krum:Krum", "rule.average_options.byzantine=1"]
ALL = [*SMALL, *OWN_DATA, *MEET, *PULL, *MEDIAN, "model.options.dropout=0.2"]
SIMULATED = ["clock.kind=virtual", "network.profile=aws", "compute.profile=phones"]
HUBS = [*OWN_DATA, "run.nodes=11", "run.cycles=6", "results.audit=on"]

RUNS = {
    "tree": [*SMALL, *OWN_DATA, *TREE, "rule.name=epidemic", *HARD],
    "introductions": [*SMALL, *OWN_DATA, *MEET, "rule.name=gossip", "run.warmup_cycles=2", *HARD],
    "pull": [*SMALL, *OWN_DATA, "topology.name=newscast", *PULL, *HARD],
    "tree in simulated time": [*SMALL, *OWN_DATA, *TREE, "rule.name=epidemic", *SIMULATED],
    "pull in simulated time": [
        *SMALL,
        *OWN_DATA,
        "topology.name=newscast",
        *PULL,
        *SIMULATED,
        *HARD,
    ],
    "all": ALL,
    "all, with faults": [*ALL, *HARD, "faults.churn_ids=new"],
    "median among hubs": [*HUBS, "run.algorithm=heal", "elevator.hub_count=3", *MEDIAN, *HARD],
    "krum among hubs": [*HUBS, "run.algorithm=heal", "elevator.hub_count=3", *KRUM, *HARD],
    "median among servers": [*HUBS, "run.algorithm=gaia", "topology.servers=4", *MEDIAN],
    "krum among servers": [
        *HUBS,
        "run.algorithm=gaia",
        "topology.servers=4",
        "rule.average=krum:Krum",
        "rule.average_options.byzantine=0",
    ],
}
NAMES, JOBS = list(RUNS), list(RUNS.values())


@pytest.fixture(scope="module")
def workshop(tmp_path_factory) -> Path:
    """Create a folder with the examples, classes with mistakes, and a data file for counts.py."""
    return make_workshop(tmp_path_factory.mktemp("workshop"))


def make_workshop(folder: Path) -> Path:
    for path in (*EXAMPLES.glob("*.py"), *MISTAKES.glob("*.py")):
        shutil.copy(path, folder)
    rng = np.random.default_rng(1)
    labels = rng.integers(0, 2, 200)
    np.savez(
        folder / "counts.npz", counts=rng.poisson(2 + 3 * labels[:, None], (200, 5)), labels=labels
    )
    return folder


def change(path: Path) -> None:
    """Change a file without changing what it does."""
    path.write_text(path.read_text() + "# another one\n")


@pytest.fixture
def inside(workshop, monkeypatch) -> Path:
    """Make the workshop the current folder."""
    monkeypatch.chdir(workshop)
    return workshop


@pytest.fixture(scope="module")
def alone(workshop) -> list[dict]:
    """Return the bits of all configurations in one process."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(workshop)
        return [*map(bits, JOBS)]


@pytest.fixture(scope="module")
def results(workshop, tmp_path_factory) -> dict[str, Path]:
    """Return the results files of two of these runs."""
    folder = tmp_path_factory.mktemp("alone")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(workshop)
        return {
            name: execute(RUNS[name], folder / f"{name}.h5") for name in ("all", "all, with faults")
        }


def rejection_of(*overrides: str) -> str:
    """Return the message with which a configuration is rejected."""
    with pytest.raises(UsageError) as refusal:
        Config.load(None, overrides).resolve()
    return str(refusal.value)


def assert_refused(done, *words: str) -> None:
    """Check for exit code 2, no traceback, and one line on stderr that contains all these words."""
    assert done.code == 2, (done.code, done.out, done.err)
    (line,) = [line for line in done.err.splitlines() if line.startswith("healmpi: ")]
    assert "Traceback" not in done.err and all(word in line for word in words), line


def assert_failed(done, *words: str) -> None:
    """Check for exit code 1, no traceback, and a line on stderr that contains all these words."""
    assert done.code == 1 and "Traceback" not in done.err, (done.code, done.err)
    assert any(
        line.startswith("healmpi: the run has failed") and all(word in line for word in words)
        for line in done.err.splitlines()
    ), done.err


# The page.


def blocks(language: str) -> list[str]:
    """Return the fenced blocks of the pages on custom classes in this language."""
    return re.findall(rf"^```{language}\n(.*?)^```$", DOCS, re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize("name", ["pull", "veterans", "nearest", "q_fedavg"])
def test_the_pages_quote_their_examples_unchanged(name):
    assert (EXAMPLES / f"{name}.py").read_text() in blocks("python")


def test_the_pages_link_to_each_example():
    pages = DOCS + "".join(
        (ROOT / "docs" / one).read_text() for one in ("results.md", "peer.md", "sites.md")
    )
    linked = set(re.findall(r"\]\(examples/([^)]+)\)", pages))
    assert linked == {path.name for path in EXAMPLES.iterdir() if path.suffix == ".py"} | SUITES


@pytest.mark.parametrize("name", CONFIGURATIONS)
def test_each_example_runs_from_the_top_folder(name, monkeypatch, tmp_path):
    """The command is the one in the second line of the file."""
    path = EXAMPLES / f"{name}.toml"
    assert (
        path.read_text()
        .splitlines()[1]
        .startswith(f"#   healmpi run docs/examples/{name}.toml -o {name}.h5")
    )
    monkeypatch.chdir(ROOT)
    out = run_file(path, tmp_path, "run.cycles=2")
    with h5py.File(out) as file:
        sources = [
            value for key, value in file["provenance"].attrs.items() if key.endswith("_file")
        ]
    assert str(path.with_suffix(".py")) in sources


def test_the_example_of_a_suite_compares_two_topologies(monkeypatch):
    monkeypatch.chdir(ROOT)
    names = [one.name for one in suite_file.load("docs/examples/suite.toml", []).experiments]
    assert names == [f"{links}-s{seed}" for seed in (1, 2, 3) for links in ("ring", "tree")]


def test_the_variants_of_heal_share_the_axis_of_its_hubs(monkeypatch):
    monkeypatch.chdir(ROOT)
    experiments = suite_file.load("docs/examples/variants.toml", []).experiments
    assert sorted(one.config.hubs_wanted for one in experiments) == 4 * [3] + 4 * [5]


@pytest.mark.parametrize(
    "block", blocks("toml"), ids=lambda block: " ".join(re.findall(r'"(.*?)"', block))
)
def test_each_configuration_on_the_page_runs(block, inside, tmp_path):
    Path("mine.csv").write_text(
        "size,age,kind\n" + "".join(f"{n},{n % 7},{'yes' if n % 2 else 'no'}\n" for n in range(50))
    )
    Path("hospitals").mkdir(exist_ok=True)
    for n in range(9):
        shutil.copy("mine.csv", f"hospitals/{n}.csv")
    (tmp_path / "file.toml").write_text(block)
    run_file(
        tmp_path / "file.toml",
        tmp_path,
        "run.nodes=9",
        "run.cycles=2",
        *([] if "[data]" in block else ["data.dataset=spambase"]),
    )


def run_file(path: Path, folder: Path, *overrides: str) -> Path:
    """Run a configuration file with an audit, check that the result is valid, and return it."""
    ranks = Ranks()
    config = Config.load(str(path), [*overrides, "results.audit=on"])
    out = run_one.execute(
        prepare(config.resolve(), ranks), ranks, folder / "out.h5", lambda progress: None
    )
    assert info.conclusion(out)[0] == []
    return out


def test_the_example_of_a_test_passes(inside, monkeypatch):
    monkeypatch.syspath_prepend(str(inside))
    found: dict = {}
    exec((EXAMPLES / "test_pull.py").read_text(), found)
    found["test_a_node_asks_answers_and_averages"]()


# Behaviour of the examples.


def made(text: str, **options):
    """Return the class of an example, and its settings with these options."""
    found = find("factory", text)
    return found, found.Settings(**options)


@pytest.mark.parametrize(("nodes", "branching"), [(2, 1), (11, 2), (40, 3)])
def test_a_tree_is_connected_without_cycles(nodes, branching, inside):
    kind, settings = made("tree:Tree", branching=branching)
    tree = kind(kind.resolve(settings, nodes), nodes, 1)
    edges = {(node, peer) for node in range(nodes) for peer in tree.links(node)}
    assert all((peer, node) in edges for node, peer in edges) and len(edges) == 2 * (nodes - 1)
    assert all(min(tree.links(node)) < node for node in range(1, nodes)), (
        "each node but the root has a parent"
    )
    assert all(sum(peer > node for peer in tree.links(node)) <= branching for node in range(nodes))


def test_a_graph_with_servers_gives_the_central_rule_its_hubs(inside, tmp_path):
    out = execute(
        ["topology.factory=stars:TwoStars", "run.nodes=8", "run.cycles=3", *AUDITED],
        tmp_path / "out.h5",
    )
    assert info.conclusion(out)[0] == []
    with h5py.File(out) as file:
        assert file.attrs["hub_count"] == 2 and file["cycles/is_hub"][-1].tolist() == [
            1,
            1,
            0,
            0,
            0,
            0,
            0,
            0,
        ]
        assert file["groups/outcome"][:].tolist() == [0] * 6, "both hubs average in each cycle"


def test_classes_derived_from_shipped_ones_give_the_same_results(inside, tmp_path):
    run = ["run.nodes=11", "run.cycles=6", *AUDITED, *HARD]
    shipped = execute(
        [*run, "topology.view_size=5", "elevator.hub_count=3", "rule.group_attempts=2"],
        tmp_path / "shipped.h5",
    )
    own = [
        "topology.factory=derived:SameElevator",
        "topology.options.view_size=5",
        "topology.options.hub_count=3",
    ]
    own += ["rule.factory=derived:SameCentral", "rule.options.group_attempts=2"]
    assert_same(tables(execute([*run, *own], tmp_path / "own.h5")), tables(shipped), "derived")


def test_introductions_renew_views_and_keep_them_distinct(inside):
    done = simulate(*RUNS["introductions"])
    views = done.column("views")
    for cycle, row in enumerate(views):
        for node, view in enumerate(row):
            known = [peer for peer in view.tolist() if peer >= 0]
            assert len(set(known)) == len(known) <= 4 and node not in known, (cycle, node)
    assert (
        len({views[:, node].tobytes() for node in range(11)}) == 11
        and (views[0] != views[-1]).any()
    )


def test_each_pull_request_is_answered_with_a_model(inside):
    done = simulate(*[one for one in RUNS["pull"] if one not in HARD])
    by_name = {
        kind.name: done.of_kinds("messages_out", kind)[..., 0] for kind in done.config.chosen.kinds
    }
    assert (by_name["pull_request"] == 3).all(), "each node asks three peers in each cycle"
    assert by_name["model"].sum() == by_name["pull_request"].sum(), "each request is answered"
    assert done.complaints == [] and done.host.end_of_cycle.audited
    assert (done.column("staleness") == 0).all()


def test_the_median_equals_that_of_numpy_and_can_be_computed_in_slices(inside):
    vectors = list(np.random.default_rng(1).standard_normal((9, 30)).astype(np.float32))
    kind, settings = made("median:Median")
    assert np.array_equal(kind(settings)(vectors), np.median(vectors, axis=0))
    middle = kind(kind.Settings(middle=0.5))
    sliced = [middle([vector[low : low + 1] for vector in vectors]) for low in range(30)]
    assert np.array_equal(np.concatenate(sliced), middle(vectors))
    assert np.allclose(
        kind(kind.Settings(middle=1.0))(vectors), np.mean(vectors, axis=0), atol=1e-6
    )


def test_krum_selects_one_of_the_similar_models(inside):
    kind, settings = made("krum:Krum", byzantine=1)
    vectors = [np.full(5, value, np.float32) for value in (100.0, 1.0, 1.1, 0.9, 1.2)]
    chosen = kind(settings)(vectors)
    assert any(np.array_equal(chosen, vector) for vector in vectors[1:]) and not any(
        chosen is vector for vector in vectors
    )
    assert kind(settings)(vectors[:1]).tolist() == vectors[0].tolist()


# One process and several ranks.


def test_runs_with_custom_classes_are_valid_and_audited(results):
    for path in results.values():
        assert info.conclusion(path)[0] == []
        with h5py.File(path) as file:
            live = file["cycles/alive"][-1] != 0
            assert file.attrs["audited"] == 1 and np.isfinite(file["cycles/loss"][-1][live]).all()


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_each_run_gives_the_same_bits_on_any_number_of_ranks(
    flavour, ranks, alone, inside, tmp_path
):
    # In a program such as run_many.py, Python does not search the current folder. healmpi finds the
    # examples there nevertheless.
    for number, found in assert_same_on_ranks(
        flavour, ranks, JOBS, alone, tmp_path, inside
    ).items():
        if "among" in NAMES[number]:
            assert found["communicators"].sum() > 0, (
                f"{NAMES[number]}: no hub group spans several ranks"
            )


# Options.


@pytest.mark.parametrize(
    ("overrides", "words"),
    [
        ([*TREE, "topology.options.branches=3"], ["topology.options.branches = 3", "unknown key", "branching"]),
        ([*TREE, "topology.options.branching=0"], ["topology.options.branching = 0", "at least 1 and at most 1000"]),
        ([*TREE, "topology.options.branching=wide"], ["topology.options.branching = 'wide'", "expected a whole number"]),
        ([*TREE, "topology.options.branching=11"], ["topology.options.branching = 11", "less than run.nodes (11)"]),
        ([*TREE, "topology.options=3"], ["topology.options = 3", "expected a table"]),
        ([*TREE, "topology.name=ring"], ["topology.factory = 'tree:Tree'", "'auto' or 'custom'"]),
        (["topology.name=ring", "topology.options.branching=3"],
         ["topology.options = {'branching': 3}", "remove them, or set topology.factory"]),
        (["topology.name=custom"], ["topology.factory = ''", "'module:Name'"]),
        ([*PULL, "rule.options.asked=0"], ["rule.options.asked = 0", "at least 1"]),
        ([*MEDIAN, "rule.average_options.middle=1.5"], ["rule.average_options.middle = 1.5", "at most 1.0"]),
        (["rule.average_options.middle=0.5"], ["rule.average_options", "remove them, or name such a class in rule.average"]),
        ([*OWN_DATA, "data.options.scaling=sqrt"], ["data.options.scaling = 'sqrt'", "'none', 'log'"]),
        ([*OWN_DATA, "model.options.hidden=0"], ["model.options.hidden = 0", "at least 1"]),
        ([*OWN_DATA, "model.options.width=3"], ["model.options.width = 3", "hidden, dropout"]),
    ],
    ids=lambda value: value[-1].replace("=", " ") if " " not in value[-1] else "",
)  # fmt: skip
def test_options_are_checked(overrides, words, inside):
    base = ["run.algorithm=custom", "run.nodes=11"]
    base += [] if any("topology" in one for one in overrides) else ["topology.name=newscast"]
    base += [] if any("rule.factory" in one for one in overrides) else ["rule.name=epidemic"]
    sentence = rejection_of(*base, *overrides)
    assert all(word in sentence for word in words), sentence


def test_a_missing_custom_file_is_reported_with_its_option(workshop, tmp_path):
    done = healmpi(
        "run",
        *sets(*RUNS["tree"], "data.options.path=absent.npz"),
        "-o",
        tmp_path / "out.h5",
        cwd=workshop,
    )
    assert_refused(done, "data.options.path = 'absent.npz'", "an existing file")


def test_a_rule_that_needs_hubs_says_which_rules_suit_a_tree(inside):
    sentence = rejection_of(*TREE, "run.algorithm=heal", "run.nodes=11")
    assert all(
        word in sentence
        for word in (
            "topology.factory = 'tree:Tree'",
            "rule.name = 'heal'",
            "needs a topology of the kind 'hubs'",
            "epidemic,",
            "gossip,",
        )
    ), sentence


def test_a_dry_run_explains_the_options_and_can_be_read_back(workshop, tmp_path):
    done = healmpi("run", "--dry-run", *sets(*ALL), cwd=workshop)
    assert done.code == 0, done.err
    for lines in (
        [
            "[topology.options]",
            "view_size = 4  # Ids in a view.",
            "passed_on = 1  # Ids that a node sends in a cycle, besides its own.",
        ],
        ["[rule.options]", "asked = 3  # Peers that a node asks in a cycle, at most."],
        [
            "# How many values count as the middle.",
            "[rule.average_options]",
            "middle = 0.4  # Share that is averaged. 0: the median.",
        ],
        ["# The file, and how it is read.", "[data.options]", 'path = "counts.npz"  # The file.'],
        ["# The hidden layer.", "[model.options]", "hidden = 4  # Width of the hidden layer."],
    ):
        assert "\n".join(lines) in done.out, lines
    (tmp_path / "again.toml").write_text(done.out)
    again = healmpi("run", "--dry-run", tmp_path / "again.toml", cwd=workshop)
    assert again.code == 0 and again.out == done.out, again.err
    assert "# configuration hash: " in done.out.splitlines()[-1]


# Content of the results file.


def test_the_results_name_the_custom_classes_and_their_files(results, inside):
    with h5py.File(results["all"]) as file:
        facts, title = dict(file["provenance"].attrs), file.attrs["title"]
    assert title == "introductions:Introductions+pull:Pull"
    expected = {
        "topology": "introductions:Introductions", "rule": "pull:Pull", "average": "median:Median", "data": "counts:Counts",
        "model": "small_net:SmallNet",
    }  # fmt: skip
    for what, label in expected.items():
        source = source_of(find(what, label))
        assert (facts[what], facts[f"{what}_file"], facts[f"{what}_sha256"]) == (
            label,
            source.file,
            source.sha256,
        )
        assert (
            Path(source.file) == inside / f"{label.partition(':')[0]}.py"
            and len(source.sha256) == 64
        )
    assert "introductions:Introductions" in info.describe(results["all"])


def test_custom_message_kinds_are_named_and_counted(results):
    with h5py.File(results["all"]) as file:
        cycles = file["cycles"]
        kinds = [kind.decode() for kind in cycles["kind"][:]]
        assert kinds == ["meet", "pull_request", "model"]
        assert cycles["carries_model"][:].tolist() == [0, 0, 1]
        sent, size = cycles["messages_out"][:], cycles["bytes_out"][:]
        assert (sent[:, :, 0] == 1).all() and (size[:, :, 0] == 32 + 4 * 2).all(), (
            "each message has two ids"
        )
        assert (sent[:, :, 1] == 3).all() and (size[:, :, 1] == 3 * 32).all()
        assert (cycles["messages_out"][:].sum((0, 1)) == cycles["messages_in"][:].sum((0, 1))).all()


# Resuming.

SUITE = """
title = "Trees"
[base.run]
nodes = 9
cycles = 2
[base.rule]
name = "epidemic"
[base.data]
dataset = "spambase"
[axes.links.tree.topology]
factory = "tree:Tree"
"""


def run_all(folder: Path, flavour: str | None):
    """Run or resume with `healmpi run`: in one process, or on two ranks under this MPI."""
    arguments = ["run", *sets(*RUNS["all, with faults"]), "-o", "out.h5", "--resume"]
    return (
        healmpi(*arguments, cwd=folder)
        if flavour is None
        else healmpi_mpi(flavour, 2, *arguments, cwd=folder)
    )


def assert_resumes(folder: Path, flavour: str | None, whole: Path) -> None:
    """Check that the stopped run continues, and ends with the results of the whole one."""
    done = run_all(folder, flavour)
    assert done.code == 0 and "continuing after 1 of 6 cycles" in done.out, done.err
    assert_same(tables(folder / "out.h5"), tables(whole), "in pieces")


@pytest.mark.mpi
def test_a_resumed_run_gives_the_same_bits_on_two_ranks(results, tmp_path):
    folder, stop = make_workshop(tmp_path), tmp_path / "out.h5.stop"
    stop.touch()
    assert run_all(folder, "mpich").code == 75
    stop.unlink()
    assert_resumes(folder, "mpich", results["all, with faults"])


def test_a_run_resumes_with_the_same_bits_but_not_with_a_changed_file(results, tmp_path):
    folder, stop = make_workshop(tmp_path), tmp_path / "out.h5.stop"
    stop.touch()
    assert run_all(folder, None).code == 75
    stop.unlink()
    text = (folder / "pull.py").read_text()
    change(folder / "pull.py")
    assert_refused(
        run_all(folder, None),
        "cannot resume from ",
        "out.h5.parts: the file of your rule, ",
        "the file of your rule, ",
        "has changed since",
        "--force starts again",
    )

    (folder / "pull.py").write_text(text)
    assert_resumes(folder, None, results["all, with faults"])

    # A finished results file belongs to this run only if the custom files are unchanged.
    change(folder / "pull.py")
    assert_refused(run_all(folder, None), "-o", "out.h5", "--force")


def test_a_suite_rejects_results_of_a_changed_file(tmp_path):
    folder = make_workshop(tmp_path)
    (folder / "own.toml").write_text(SUITE)
    assert healmpi("suite", "own.toml", "-o", "out", cwd=folder).code == 0
    again = healmpi("suite", "own.toml", "-o", "out", cwd=folder)
    assert again.code == 0 and "1 of them done already" in again.out
    change(folder / "tree.py")
    assert_refused(healmpi("suite", "own.toml", "-o", "out", cwd=folder), "tree.h5", "--force")


# Mistakes in custom code.


def verdict(path: Path) -> str:
    with h5py.File(path) as file:
        return str(file["summary"].attrs["verdict"])


# factory -> words of the message
TOPOLOGIES = {
    "tree": ["'module:Name'"],
    ":Tree": ["'module:Name'"],
    "absent:Tree": ["cannot import module 'absent'", "there is no", "absent.py"],
    "tree:Bush": ["tree.py must have a class Bush derived from healmpi.overlay.topology.Topology"],
    "pull:Pull": ["pull.py must have a class Pull derived from healmpi.overlay.topology.Topology"],
    "wrong:BareSettings": [
        "its Settings must be a class derived from healmpi.settings.Section",
        "@dataclass(frozen=True, slots=True)",
    ],
    "wrong:PlainDefault": ["healmpi.settings.option", "width is not"],
    "wrong:LinkedToItself": [
        "links(0) must return distinct ids of other nodes, from 0 to 10",
        "[0]",
    ],
    "wrong:NoTicks": ["its `ticks` and those of its overlay must be the same", "0 and 1"],
    "wrong:NoKinds": ["its `kinds` and those of its overlay must be the same", "none and meet"],
    "failing:LinksFail": ["failed (KeyError: 0)"],
    "failing:ResolveFails": ["its resolve failed (RuntimeError: not so)"],
    "failing:ResolvesToNothing": ["resolve() must return the class's Settings, not NoneType"],
    "failing:CannotBeMade": ["CannotBeMade(settings, nodes, seed) failed (ValueError: no)"],
    "failing:KindsAsTexts": ["its `kinds` must be a tuple of healmpi.messages.kind(...)"],
    "failing:SharesKinds": ["its `kinds` must differ from those of the rule; both have model"],
    "failing:ListOption": [
        "each option of its Settings must be int, float",
        "widths has another type",
    ],
}


@pytest.mark.parametrize("factory", TOPOLOGIES)
def test_an_invalid_topology_is_rejected_with_a_message(factory, inside, tmp_path):
    with pytest.raises((UsageError, Refused)) as refusal:
        execute(
            [*SMALL, *OWN_DATA, "rule.name=epidemic", f"topology.factory={factory}"],
            tmp_path / "out.h5",
        )
    assert all(
        word in str(refusal.value)
        for word in (f"topology.factory = {factory!r}", *TOPOLOGIES[factory])
    ), refusal.value
    assert list(tmp_path.iterdir()) == [], "nothing is written"


# content of the file -> words of the message
FILES_THAT_FAIL = {
    "x = 1\nraise RuntimeError('not today')": ["RuntimeError: not today, line 2"],
    "def (": ["SyntaxError", "line 1"],
    "import sys\nsys.exit(3)": ["SystemExit: 3, line 2"],
    "import absent_module": ["ModuleNotFoundError", "absent_module", "line 1"],
    "from healmpi.messages import kind\nkind('model')": [
        "'model' are already declared with different properties"
    ],
    "from healmpi.messages import kind\nkind('my kind')": [
        "'my kind' is not a valid name for a message kind"
    ],
}


@pytest.mark.parametrize("text", FILES_THAT_FAIL, ids=lambda text: text.splitlines()[-1])
def test_a_file_that_cannot_be_imported_is_rejected_in_one_line(text, tmp_path):
    (tmp_path / "fails.py").write_text(text)
    done = healmpi(
        "run",
        *sets("rule.name=epidemic", "topology.factory=fails:Tree"),
        "-o",
        "out.h5",
        cwd=tmp_path,
    )
    assert_refused(
        done,
        "topology.factory = 'fails:Tree'",
        f"cannot import {tmp_path / 'fails.py'}",
        *FILES_THAT_FAIL[text],
    )
    assert not (tmp_path / "out.h5.parts").exists()


DATA = {
    "SomethingElse": ["its load(seed) must return a healmpi.datasets.data.Dataset, not tuple"],
    "Fails": ["its load(1) failed (KeyError: 'x')"],
    "FilesFail": ["its files() failed (KeyError: 'x')"],
    "FloatLabels": ["train_y must be int64"],
    "DoubleSamples": ["train_x is float64", "uint8 or float32 array"],
    "MoreClasses": ["below 2, the number of classes"],
    "NotFinite": ["must be finite numbers"],
}


@pytest.mark.parametrize("name", DATA)
@pytest.mark.filterwarnings("ignore:divide by zero", "ignore:invalid value")
def test_invalid_data_are_rejected_with_a_message(name, inside, tmp_path):
    with pytest.raises(Refused) as refusal:
        execute(
            [*SMALL, *TREE, "rule.name=epidemic", f"data.factory=wrong:{name}"], tmp_path / "out.h5"
        )
    assert all(
        word in str(refusal.value) for word in (f"data.factory = 'wrong:{name}'", *DATA[name])
    ), refusal.value


def test_a_dry_run_rejects_data_whose_files_method_fails(workshop):
    done = healmpi("run", "--dry-run", *sets("data.factory=wrong:FilesFail"), cwd=workshop)
    assert_refused(done, "data.factory = 'wrong:FilesFail'", *DATA["FilesFail"])


LAST = "increase `ticks` of its rule"
# mistake during the run -> words of the message
RUNS_THAT_FAIL = {
    "rule.factory=wrong:Undeclared": [
        "a message of kind pull_request, which is not declared: add it to `kinds` of the topology or rule"
    ],
    "rule.factory=wrong:TooFewTicks": [
        "node 0 sets `wake` to a tick after the end of the cycle",
        LAST,
    ],
    "rule.factory=wrong:AnswersInTheLastTick": [
        "a message of kind model in the last tick of a cycle",
        LAST,
    ],
    "rule.factory=wrong:ToNobody": [
        "node 0 sends a message of kind pull_request to 11, which is not a node id from 0 to 10"
    ],
    "rule.factory=wrong:ToANegativeNode": ["to -1, which is not a node id"],
    "rule.factory=wrong:InTheNameOfAnother": ["with the source 5: it must be the node's own id"],
    "rule.factory=wrong:OfFloat64": ["float64 [3]; expected a contiguous float32 vector"],
    "rule.factory=wrong:OfTwoAxes": ["float32 [3, 2]; expected a contiguous float32 vector"],
    "rule.factory=wrong:OfAList": [
        "a list; expected a contiguous float32 vector or a tuple of ids"
    ],
    "rule.factory=wrong:OfFloats": ["(0.5,): a tuple must hold 32-bit integers"],
    "rule.factory=wrong:OfALargeId": ["(2147483648,): a tuple must hold 32-bit integers"],
    "rule.factory=wrong:NumberedByAFloat": [
        "0.5",
        "they must be 32-bit, 48-bit and 64-bit integers",
    ],
    "rule.factory=wrong:NoAction": ["node 0 returns 'Train', which is not an action"],
    "rule.factory=wrong:TrainsAShorterModel": [
        "node 0 trains a model",
        "a contiguous float32 vector of length 34",
    ],
    "rule.average=wrong:Double": [
        "Double.average returned float64 [34]; expected a contiguous float32 [34] array"
    ],
    "rule.factory=failing:Forgets": ["node 0 has a `wake` that is not after the current tick"],
    "rule.factory=failing:ReturnsNothing": ["expected a list of actions"],
    "rule.factory=failing:EntersABadGroup": [
        "node 0 enters a group with a vector that is float64 [3]"
    ],
    "topology.factory=wrong:SmallerThanItsViews": [
        "the view of node 0 has 8 ids, but the `view_size` of its topology allows at most 2"
    ],
}


def doing(overrides: str) -> list[str]:
    """Return a configuration with this option and those that it needs."""
    needed = ["topology.name=newscast"] if "topology" not in overrides else []
    needed += ["rule.name=epidemic"] if "rule.factory" not in overrides else []
    return [*SMALL, *OWN_DATA, "run.algorithm=custom", *needed, overrides]


@pytest.mark.parametrize("overrides", RUNS_THAT_FAIL)
def test_mistakes_of_custom_code_end_the_run_with_a_message(overrides, inside, tmp_path, capfd):
    """In one process vectors are passed by reference, so that most of these mistakes would have no
    effect there.
    """
    with pytest.raises(RunFailed) as failed:
        execute(doing(overrides), tmp_path / "out.h5")
    assert all(word in str(failed.value) for word in RUNS_THAT_FAIL[overrides]), failed.value
    assert "Traceback" not in capfd.readouterr().err


# error raised by custom code during the run -> words of the message
RAISES = {
    "rule.factory=failing:RuleCannotBeMade": ["LookupError: no rule today"],
    "rule.factory=failing:NewcomersCannotBeMade": ["LookupError: no newcomer today"],
}
CHURN = ["faults.churn_fraction=0.3", "faults.churn_first_cycle=2", "faults.churn_last_cycle=2"]


@pytest.mark.parametrize("overrides", RAISES)
def test_an_error_in_custom_code_ends_only_this_run(overrides, inside, tmp_path, capfd):
    with pytest.raises(RunFailed) as failed:
        execute([*doing(overrides), *CHURN], tmp_path / "out.h5")
    assert all(word in str(failed.value) for word in RAISES[overrides]), failed.value
    assert "Traceback" in capfd.readouterr().err, "the traceback shows where the error occurred"
    assert (
        verdict(execute([*doing("rule.factory=pull:Pull"), *CHURN], tmp_path / "next.h5"))
        == "VALID"
    )


# mistake inside a hub group, which all ranks must survive -> words of the message
GROUPS = {
    "failing:FailsForTwo": "ArithmeticError: two are too few",
    "failing:DoubleForTwo": "DoubleForTwo.average returned float64 [17]; expected a contiguous float32",
}


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("average", "ranks"), [*((one, 3) for one in GROUPS), (next(iter(GROUPS)), 1)]
)
def test_an_average_that_fails_inside_a_hub_group_ends_the_run_on_all_ranks(
    average, ranks, workshop, tmp_path
):
    servers = sets(
        *SMALL, *OWN_DATA, "run.algorithm=gaia", "topology.servers=2", f"rule.average={average}"
    )
    done = healmpi_mpi("openmpi", ranks, "run", *servers, "-o", tmp_path / "out.h5", cwd=workshop)
    assert (
        done.code == 1
        and f"healmpi: the run has failed: rank 0: {GROUPS[average].split()[0]}"
        in done.err.replace("Misuse: ", "")
    ), done
    assert GROUPS[average] in done.err


@pytest.mark.mpi
def test_custom_message_kinds_have_names_over_mpi(workshop, tmp_path):
    run = ["run", *sets(*doing("rule.factory=failing:NamesKinds"))]
    assert healmpi_mpi("openmpi", 2, *run, "-o", tmp_path / "out.h5", cwd=workshop).code == 0


def test_a_rule_without_a_record_in_every_cycle_is_not_audited(inside, tmp_path):
    path = execute(
        [*doing("rule.factory=failing:KeepsRecordsAtTimes"), "results.audit=on"],
        tmp_path / "out.h5",
    )
    with h5py.File(path) as file:
        assert (file["summary"].attrs["verdict"], int(file.attrs["audited"])) == ("VALID", 0)


def test_a_data_set_with_an_unknown_model_is_rejected(inside, tmp_path):
    with pytest.raises(
        UsageError,
        match=r"data\.factory = 'failing:NoSuchModel' is not allowed: its `model` attribute is '.*'; expected one of",
    ):
        execute(
            [
                "topology.factory=tree:Tree",
                "rule.name=epidemic",
                "data.factory=failing:NoSuchModel",
            ],
            tmp_path / "out.h5",
        )


def test_a_refusal_names_an_inherited_option_as_the_user_has_written_it(inside):
    derived = ["topology.factory=derived:SameElevator"]
    assert "topology.options.hub_count = 99" in rejection_of(
        *derived, "topology.options.hub_count=99"
    )
    assert "elevator.hub_count = 99 is not" in rejection_of(*derived, "elevator.hub_count=99")


def test_a_vector_that_was_sent_cannot_be_changed(inside, tmp_path):
    with pytest.raises(RunFailed, match="read-only"):
        execute(doing("rule.factory=wrong:ChangesWhatItSent"), tmp_path / "out.h5")


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", FLAVOURS)
def test_under_mpirun_a_mistake_ends_all_ranks_with_one_message(flavour, workshop, tmp_path):
    done = healmpi_mpi(
        flavour,
        2,
        "run",
        *sets(*doing("rule.factory=wrong:Undeclared")),
        "-o",
        tmp_path / "out.h5",
        cwd=workshop,
    )
    assert_failed(
        done,
        "a message of kind pull_request, which is not declared: add it to `kinds` of the topology or rule",
    )
    assert done.err.count("pull_request") == 1, done.err


def test_a_state_that_cannot_be_saved_ends_the_run(workshop, tmp_path):
    run = ["run", *sets(*doing("rule.factory=wrong:CannotBeSaved")), "-o", tmp_path / "out.h5"]
    done = healmpi(*run, cwd=workshop)
    assert_failed(
        done,
        "the state of nodes cannot be saved: CannotBeSaved.late is of type function",
        "define state() and restore() in the class",
    )


@pytest.mark.parametrize("rule", ["smoothed:Smoothed", "wrong:RestoresNothing"])
def test_a_run_resumes_with_the_state_of_a_custom_class(rule, inside):
    overrides = [*SMALL, *OWN_DATA, "topology.name=newscast", f"rule.factory={rule}", *HARD]
    whole, pieces = bits(overrides), bits(overrides, stops=[1, 2, 4])
    if rule.startswith("wrong"):
        with pytest.raises(AssertionError, match="differs"):
            assert_same(whole, pieces, rule)
    else:
        assert_same(whole, pieces, rule)


def test_an_error_in_a_custom_restore_method_ends_the_run_on_all_ranks(inside, tmp_path):
    overrides = [*SMALL, *OWN_DATA, "topology.name=newscast", "rule.factory=wrong:CannotRestore"]
    with pytest.raises(RunFailed, match="rank 0: KeyError: 'past'"):
        in_pieces(overrides, tmp_path, [1])


# Where files are found.


def test_a_class_of_an_installed_package_is_found_by_its_full_name(inside):
    config = Config.load(
        None, ["topology.factory=healmpi.overlay.static:Ring", "rule.name=epidemic"]
    ).resolve()
    assert (
        config.title == "healmpi.overlay.static:Ring+epidemic" and config.run.algorithm == "custom"
    )


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", FLAVOURS)
def test_ranks_with_different_files_are_rejected(flavour, tmp_path):
    folders = [tmp_path / "one", tmp_path / "two"]
    for folder in folders:
        folder.mkdir()
        make_workshop(folder)
    change(folders[1] / "tree.py")
    launcher = mpirun(flavour, 2)[0]
    run = ["-m", "mpi4py", "-m", "healmpi", "run", *sets(*RUNS["tree"]), "-o", tmp_path / "out.h5"]
    one, two = (["-n", 1, "-wdir", folder, python(flavour), *run] for folder in folders)
    done = run_command([launcher, *one, ":", *two], tmp_path)
    assert_refused(done, "topology_sha256 = ", "the same on every rank", "rank 1 has", "rank 0")


@pytest.mark.mpi
def test_random_numbers_that_ignore_the_seed_are_rejected_on_several_ranks(workshop, tmp_path):
    base = ["run", *sets("run.nodes=9", "run.cycles=1"), "-o", tmp_path / "out.h5"]
    drawn = sets("topology.factory=wrong:Drawn", "rule.name=epidemic", "data.dataset=spambase")
    links = healmpi_mpi("openmpi", 2, *base, *drawn, cwd=workshop)
    assert_refused(links, "topology.factory: links = ", "the same on every rank")
    samples = healmpi_mpi("openmpi", 2, *base, *sets("data.factory=wrong:Noise"), cwd=workshop)
    assert_refused(samples, "data.dataset = 'wrong:Noise'", "the same samples on every rank")


def test_a_custom_rule_can_send_messages_after_hours_of_simulated_time():
    # A tick is a microsecond, so 32 bits last only 36 minutes.
    options = ["clock.kind=virtual", "clock.period_s=3600", "run.cycles=3", "run.nodes=4"]
    options += ["run.algorithm=gossip", "data.dataset=synthetic"]
    custom = bits([*options, "rule.factory=healmpi.algorithms.gossip:Gossip"])
    assert_same(custom, bits(options), "as a custom rule")


@pytest.mark.parametrize("top", ["relative_imports", "wave"], ids=["new name", "installed name"])
def test_a_package_in_the_current_folder_is_loaded_once(tmp_path, monkeypatch, top):
    (tmp_path / top).mkdir()
    (tmp_path / top / "__init__.py").write_text("registry = []\n")
    for name in ("a", "b"):
        (tmp_path / top / f"{name}.py").write_text(
            "from . import registry\n\ndef shared():\n    return registry\n"
        )
    monkeypatch.chdir(tmp_path)
    first, second = (find("model.factory", f"{top}.{name}:shared", None)() for name in "ab")
    assert first is second
