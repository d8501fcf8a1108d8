"""The results of a suite have its title, its name for the algorithm, and how it was tuned."""

import json
import shutil

import h5py
import pytest
from support.launch import ROOT, SUPPORT, healmpi, healmpi_mpi

from healmpi import Suite
from healmpi.results.folder import PartsFolder
from healmpi.suites import suite_file

OURS = "QG-DSGDm (ours)"
BASE = """
[base]
run = {nodes = 4, cycles = 2}
data = {dataset = "synthetic", samples = 200}
model.name = "logistic"
"""
SUITE = f"""{BASE}
[axes.algorithm.ring]
[axes.algorithm."{OURS}"]
run.algorithm = "gossip"
[axes.scenario.none]
[axes.scenario."a crash"]
faults = {{crash_cycle = 1, crash_fraction = 0.3}}
[[exclude]]
algorithm = "{OURS}"
scenario = "a crash"
"""
TUNING = f"""
[tuning]
for_each = ["algorithm"]
base = {{run.seed = 7, data.validation_fraction = 0.25}}
[[tuning.steps]]
"learner.learning_rate" = [0.1, 0.01]
[[tuning.steps]]
algorithm = ["{OURS}"]
"learner.batch_size" = [8, 16]
[tuned]
ring = {{"learner.learning_rate" = 0.1}}
"{OURS}" = {{"learner.learning_rate" = 0.01, "learner.batch_size" = 16}}
"""


def stored(folder):
    """What each results file says about its suite, in the order of their names."""
    said = []
    for path in sorted(folder.glob("*.h5")):
        with h5py.File(path) as file:
            said.append(json.loads(file["provenance"].attrs["suite"]))
    return said


def loaded(folder, text, *overrides):
    (folder / "mine.toml").write_text(text)
    suite = suite_file.load(str(folder / "mine.toml"), overrides)
    return [json.loads(experiment.about) for experiment in suite.experiments]


@pytest.mark.parametrize("spread", ["never", "always"])
def test_runs_on_two_ranks_store_the_title_and_the_name_for_a_paper(tmp_path, spread):
    (tmp_path / "mine.toml").write_text(SUITE)
    arguments = "suite", "mine.toml", "-o", "out", "--spread", spread
    done = healmpi_mpi("openmpi", 2, *arguments, cwd=tmp_path)
    assert done.code == 0, done.err
    names = [OURS, "ring", "ring"]
    assert stored(tmp_path / "out") == [{"title": "mine", "algorithm": name} for name in names]


def test_another_title_does_not_repeat_a_finished_run(tmp_path):
    for title in ("First", "Second"):
        (tmp_path / "mine.toml").write_text(f'title = "{title}"\n{SUITE}')
        done = healmpi("suite", "mine.toml", "-o", "out", "--only", "ring-none", cwd=tmp_path)
        assert done.code == 0, done.err
    assert stored(tmp_path / "out") == [{"title": "First", "algorithm": "ring"}]


@pytest.mark.parametrize("ranks", [1, 2])
def test_a_run_that_is_resumed_from_a_checkpoint_has_it_too(tmp_path, ranks):
    shutil.copy(SUPPORT / "extensions/fatal.py", tmp_path)
    fatal = 'model = {name = "custom", factory = "fatal.py:make"}'
    (tmp_path / "mine.toml").write_text(SUITE.replace('model.name = "logistic"', fatal))
    (tmp_path / "armed").write_text(str(PartsFolder(tmp_path / "out/ring-none.h5").index))
    arguments = "suite", "mine.toml", "-o", "out", "--only", "ring-none", "--checkpoint-every=1"
    assert healmpi(*arguments, cwd=tmp_path).code != 0
    (tmp_path / "armed").unlink()
    done = healmpi_mpi("openmpi", ranks, *arguments, cwd=tmp_path)
    assert done.code == 0, done.err
    assert stored(tmp_path / "out") == [{"title": "mine", "algorithm": "ring"}]
    with h5py.File(tmp_path / "out/ring-none.h5") as file:
        assert ("earlier_jobs" in file["provenance"].attrs) == (ranks == 2)


def test_a_dictionary_has_no_title_and_keeps_its_names(tmp_path):
    base = {"run.nodes": 4, "run.cycles": 1, "data.dataset": "synthetic", "data.samples": 200}
    axes = {"method": {"Ours (β = 0.9)": {"run.algorithm": "gossip"}}}
    Suite({"base": base, "axes": axes}).run(tmp_path, progress=False)
    assert stored(tmp_path) == [{"title": "", "algorithm": "Ours (β = 0.9)"}]


@pytest.mark.parametrize(
    ("axes", "names"),
    [
        ("[axes]\nseed = [1]\n'rule.outer_rate' = [0.5]", [""]),
        ("[axes.scenario.lossy.faults]\nloss_fraction = 0.1", [""]),
        (
            "[axes]\nalgorithm = ['heal']\n[axes.mean.plain]\n[axes.mean.robust]\nrule.average = 'median'",
            ["heal, plain", "heal, robust"],
        ),
    ],
)
def test_only_axes_that_choose_the_algorithm_name_it(tmp_path, axes, names):
    assert [about["algorithm"] for about in loaded(tmp_path, BASE + axes)] == names


def test_an_axis_of_topologies_names_the_algorithm():
    suite = suite_file.load(str(ROOT / "docs/examples/suite.toml"), only=["tree-s1"])
    expected = {"title": "A tree and a ring", "algorithm": "tree"}
    assert json.loads(suite.experiments[0].about) == expected


def test_an_algorithm_that_an_override_replaces_loses_its_name(tmp_path):
    (about,) = loaded(tmp_path, BASE + "[axes]\nalgorithm = ['heal']", "run.algorithm=ring")
    assert about["algorithm"] == "ring"


def test_a_tuned_run_says_what_was_tried_and_chosen(tmp_path):
    _, _, ours = loaded(tmp_path, SUITE + TUNING)
    assert ours["tuning"] == {
        "tried": {"learner.learning_rate": [0.1, 0.01], "learner.batch_size": [8, 16]},
        "chosen": {"learner.learning_rate": 0.01, "learner.batch_size": 16},
        "seeds": [7],
        "score": "accuracy on 25 % of the training samples, held out",
    }


def test_a_value_that_an_override_sets_does_not_count_as_tuned(tmp_path):
    ring, _, ours = loaded(tmp_path, SUITE + TUNING, "learner.learning_rate=0.5")
    assert "tuning" not in ring
    assert ours["tuning"]["chosen"] == {"learner.batch_size": 16}
