"""Stored runs stay what they were if a default changes, or if a custom file had to be edited."""

import hashlib
import json
import shutil
from dataclasses import replace
from pathlib import Path

import h5py
import healmpi_analysis
import pytest
import torch
from support.checkout import ROOT, SUPPORT
from support.launch import finish, healmpi, python, sets, start
from support.results.compare import assert_same, tables
from support.runs.simulate import execute, until

from healmpi.cli import dispatch
from healmpi.config import continuation
from healmpi.config.configuration import Config
from healmpi.config.sections import SECTIONS
from healmpi.faults.plan import FaultEvent
from healmpi.files import stored_options
from healmpi.overlay.elevator.topology import Elevator
from healmpi.results import info
from healmpi.runs import computation
from healmpi.settings import field_names

SMALL = ["run.nodes=8", "run.cycles=6", "data.dataset=synthetic", "data.samples=200"]
CHURN = ["faults.churn_fraction=0.25", "faults.churn_first_cycle=2"]
SUITE = """
[base]
run = { nodes = 8, cycles = 4 }
data = { dataset = "synthetic", samples = 200 }
[axes]
algorithm = ["heal", "gossip"]
seed = [1, 2]
[axes.scenario.crash.faults]
plan = [{ cycle = 2, nodes = [3] }]
[axes.scenario.churn.faults]
churn_fraction = 0.25
churn_first_cycle = 2
"""


def later(*arguments, code=0):
    """Run a command with other defaults, and return what it has said on stderr."""
    done = finish(
        start([python(), SUPPORT / "runs/other_defaults.py", *arguments], Path.cwd()), 280
    )
    assert done.code == code, done.err
    return " ".join(done.err.split())


def today(capsys, *arguments, code=0):
    assert dispatch.main([*map(str, arguments)]) == code, capsys.readouterr().err
    return " ".join(capsys.readouterr().err.split())


def stored(path, option):
    title, name = option.split(".")
    with h5py.File(path) as file:
        return json.loads(file["config"].attrs["json"])[title][name]


def contents(folder):
    return {path.name: path.read_bytes() for path in Path(folder).glob("*.h5")}


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("suite.toml").write_text(SUITE)


def test_every_option_has_a_first_default_and_these_never_change():
    first = stored_options.first_defaults()
    declared = SECTIONS | {stored_options.PLAN: FaultEvent}
    assert {title: {*first[title]} for title in first} == {
        title: {*field_names(kind)} for title, kind in declared.items()
    }
    # The hash that healmpi 0.6.0 prints for `run --dry-run`.
    former = ["learner.weight_decay=0.01", "topology.heals=false"]
    assert Config.load(None, former).resolve().hash() == "059eef91b57afeb5"


@pytest.mark.parametrize(
    ("faults", "kept"),
    [
        (CHURN, "faults.newcomer_model = 'random'"),
        (["faults.plan=[{kind='loss', cycle=2, fraction=0.5}]"], "faults.plan[0].last_cycle = 0"),
    ],
)
def test_a_stopped_run_resumes_with_the_defaults_that_it_began_with(faults, kept):
    whole = execute([*SMALL, *faults], Path("whole.h5"))
    until([*SMALL, *faults], Path("stopped.h5"), 2)
    said = later("run", *sets(*SMALL, *faults), "--resume", "-o", "stopped.h5")
    assert f"goes on as it began, with {kept};" in said
    assert_same(tables(Path("stopped.h5")), tables(whole), "resumed")


def test_a_value_that_the_user_has_set_is_not_taken_for_a_default(capsys):
    until([*SMALL, *CHURN, "faults.newcomer_model=initial"], Path("a.h5"), 2)
    said = today(capsys, "run", *sets(*SMALL, *CHURN), "--resume", "-o", "a.h5", code=2)
    assert "faults.newcomer_model was 'initial' but is now 'random'" in said


def test_a_stopped_run_may_differ_in_an_option_that_it_does_not_use(capsys):
    whole = execute([*SMALL, "rule.newcomers_ask=true"], Path("whole.h5"))
    until(SMALL, Path("a.h5"), 2)
    today(capsys, "run", *sets(*SMALL, "rule.newcomers_ask=true"), "--resume", "-o", "a.h5")
    assert_same(tables(Path("a.h5")), tables(whole), "resumed")


def test_a_run_that_has_reached_an_option_has_used_it(capsys):
    execute([*SMALL, "elevator.lift_cycle=3"], Path("a.h5"))
    later_lift = sets(*SMALL, "elevator.lift_cycle=30")
    said = today(capsys, "run", *later_lift, "--resume", "-o", "a.h5", code=2)
    assert "elevator.lift_cycle was 3 but is now 30" in said


def test_a_finished_run_is_exported_and_matches_its_reference_under_other_defaults(capsys):
    execute([*SMALL, "results.save_models=true"], Path("a.h5"))
    today(capsys, "check-reference", "a.h5", "--write", "references.jsonl")
    later("export-model", "a.h5", "-o", "a.pt")
    later("run", *sets(*SMALL), "-o", "b.h5")
    today(capsys, "check-reference", "b.h5", "--reference", "references.jsonl")


def test_a_half_done_suite_goes_on_with_the_defaults_that_it_began_with(capsys):
    today(capsys, "suite", "suite.toml", "--only", "heal-*-s1", "-o", "out")
    before = contents("out")
    said = later("suite", "suite.toml", "-o", "out")
    assert "goes on as it began, with faults.newcomer_model = 'random';" in said
    assert before.items() <= contents("out").items()
    assert {stored(path, "faults.newcomer_model") for path in Path("out").glob("*.h5")} == {
        "random"
    }
    assert healmpi_analysis.runs("out").groupby("label").size().tolist() == [2, 2, 2, 2]


def test_runs_with_unlike_settings_are_never_averaged(capsys):
    today(capsys, "suite", "suite.toml", "--only", "heal-*-s1", "-o", "out")
    later("suite", "suite.toml", "--only", "heal-*-s2", "-o", "out")
    assert sorted(healmpi_analysis.runs("out").groupby("label").size()) == [1, 1, 2]
    said = later("suite", "suite.toml", "-o", "out", code=2)
    assert "heal-churn-s2.h5 belongs to another run: faults.newcomer_model was 'initial'" in said


def test_an_option_that_a_run_has_not_used_neither_repeats_it_nor_splits_its_group(capsys):
    today(capsys, "suite", "suite.toml", "--only", "*-crash-s1", "-o", "out")
    before = contents("out")
    today(
        capsys,
        "suite",
        "suite.toml",
        "--only",
        "*-crash-*",
        *sets("faults.newcomer_model=initial"),
        "-o",
        "out",
    )
    assert before.items() <= contents("out").items()
    assert healmpi_analysis.runs("out").groupby("label").size().to_dict() == {
        "gossip": 2,
        "heal": 2,
    }


def test_a_suite_keeps_an_automatic_value_only_where_its_folder_has_it(capsys, monkeypatch):
    resolve = Elevator.resolve

    def with_smaller_views(settings, nodes):
        return resolve(replace(settings, view_size=settings.view_size or 5), nodes)

    with monkeypatch.context() as earlier:
        earlier.setattr(Elevator, "resolve", with_smaller_views)
        today(capsys, "suite", "suite.toml", "--only", "heal-crash-s1", "-o", "out")
    said = today(capsys, "suite", "suite.toml", "--only", "heal-*", "-o", "out", code=2)
    assert "topology.view_size was 5 but is now 7" in said
    today(capsys, "suite", "suite.toml", "--only", "heal-crash-*", "-o", "out")
    assert stored("out/heal-crash-s2.h5", "topology.view_size") == 5


def test_a_suite_goes_on_with_experiments_that_only_its_folder_has(capsys):
    Path("out").mkdir()
    whole = execute([*SMALL, "run.seed=2"], Path("out/gone-s2.h5")).read_bytes()
    until(SMALL, Path("out/gone-s1.h5"), 2)
    assert dispatch.main(["suite", "suite.toml", "--only", "gone-*", "-o", "out"]) == 0
    assert capsys.readouterr().out.splitlines()[3].split()[:2] == ["gone", "2"]
    assert Path("out/gone-s2.h5").read_bytes() == whole
    assert_same(tables(Path("out/gone-s1.h5")), tables(execute(SMALL, Path("a.h5"))), "resumed")
    said = today(capsys, "suite", "suite.toml", "--only", "never-*", "-o", "out", code=2)
    assert "--only = 'never-*' is not allowed" in said


@pytest.fixture
def corrected(capsys, monkeypatch):
    """A folder with the first seed, and a later version whose correction concerns only gossip."""
    today(capsys, "suite", "suite.toml", "--only", "*-crash-s1", "-o", "out")
    version = computation.VERSION + 1
    correction = computation.Correction(
        version, "gossip is mended", lambda run, _: run.config.title == "gossip"
    )
    monkeypatch.setattr(computation, "VERSION", version)
    monkeypatch.setattr(computation, "CORRECTIONS", (*computation.CORRECTIONS, correction))
    return contents("out")


def test_a_suite_repeats_only_the_runs_that_a_correction_concerns(corrected, capsys):
    command = ["suite", "suite.toml", "--only", "*-crash-*", "-o", "out"]
    assert dispatch.main([*command, "--list"]) == 0
    assert capsys.readouterr().out.split()[:4] == [
        "heal-crash-s1",
        "done",
        "gossip-crash-s1",
        "open",
    ]
    said = today(capsys, *command)
    assert "repeats 1 experiment that a correction concerns" in said and "gossip is mended" in said
    assert contents("out")["heal-crash-s1.h5"] == corrected["heal-crash-s1.h5"]
    assert contents("out")["gossip-crash-s1.h5"] != corrected["gossip-crash-s1.h5"]
    (aside,) = Path("out").glob("outdated-*")
    assert contents(aside) == {"gossip-crash-s1.h5": corrected["gossip-crash-s1.h5"]}
    assert healmpi_analysis.runs("out").groupby("label").size().to_dict() == {
        "gossip": 2,
        "heal": 2,
    }
    assert "repeats" not in today(capsys, *command)


def test_the_report_keeps_runs_from_before_and_after_their_correction_apart(corrected, capsys):
    today(capsys, "suite", "suite.toml", "--only", "*-crash-s2", "-o", "out")
    assert healmpi_analysis.runs("out").groupby("label").size().to_dict() == {
        "gossip correction=after": 1,
        "gossip correction=before": 1,
        "heal": 2,
    }


def test_an_earlier_version_refuses_a_suite_with_a_correction_that_it_lacks(corrected, capsys):
    today(capsys, "suite", "suite.toml", "--only", "gossip-crash-s2", "-o", "out")
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr(computation, "VERSION", computation.VERSION - 1)
        said = today(capsys, "suite", "suite.toml", "-o", "out", code=2)
    assert "a later healmpi has computed gossip-crash-s2.h5" in said


def test_a_run_goes_on_after_an_edit_that_the_user_declares_and_records_it():
    shutil.copy(ROOT / "docs/examples/tree.py", "tree.py")
    options = [*SMALL, "topology.factory=tree:Tree", "rule.name=gossip", "results.save_models=true"]
    run = ["run", *sets(*options), "--resume"]
    assert healmpi(*run, "-o", "whole.h5", cwd=Path.cwd()).code == 0
    assert (
        healmpi(*run, *sets("run.cycles=2"), "--keep-state", "-o", "a.h5", cwd=Path.cwd()).code == 0
    )
    before = hashlib.sha256(Path("tree.py").read_bytes()).hexdigest()
    Path("tree.py").write_text(Path("tree.py").read_text() + "import healmpi.node\n")

    for command in ([*run, "-o", "a.h5"], ["export-model", "whole.h5", "-o", "a.pt"]):
        refused = healmpi(*command, "--edited", "other.py", cwd=Path.cwd())
        assert refused.code == 2 and "tree.py" in refused.err and "--edited" in refused.err
        assert healmpi(*command, "--edited", "tree.py", cwd=Path.cwd()).code == 0

    assert_same(tables(Path("a.h5")), tables(Path("whole.h5")), "resumed")
    edit = f"{Path.cwd() / 'tree.py'} (its SHA-256 was {before})"
    with h5py.File("a.h5") as file:
        assert file["provenance"].attrs["edited_files"] == f"after cycle 1: {edit}"
    assert edit in str(torch.load("a.pt"))
    assert healmpi("export-model", "a.h5", "-o", "b.pt", cwd=Path.cwd()).code == 0


def test_a_changed_data_file_cannot_be_declared_as_edited(capsys):
    rows = [f"{index % 7},{index % 5},{index % 2}" for index in range(99)]
    Path("a.csv").write_text("\n".join(["a,b,label", *rows]))
    options = ["run.cycles=4", "data.file=a.csv"]
    until(options, Path("a.h5"), 2)
    Path("a.csv").write_text("\n".join(["a,b,label", *rows[1:]]))
    command = ["run", *sets(*options), "--resume", "--edited", "a.csv", "-o", "a.h5"]
    assert "a.csv, has changed since the run started" in today(capsys, *command, code=2)


def test_the_automatic_number_of_nodes_is_no_default_to_keep():
    began, now = (Config().resolve(ranks) for ranks in (9, 12))
    assert continuation.kept_defaults(now, began.identity()) == {}


@pytest.mark.parametrize("clock", ["lockstep", "simulated"])
def test_info_lists_only_the_options_that_the_user_has_changed(clock):
    options = [
        "data.dataset=synthetic",
        "run.algorithm=heal+",
        "run.cycles=2",
        f"clock.kind={clock}",
    ]
    lines = info.describe(execute(options, Path("a.h5"))).splitlines()
    listed = [line.split()[0] for line in lines if " = " in line]
    assert listed == ["clock.kind"] * (clock != "lockstep") + ["run.cycles"]
