"""What would void the guarantee of `privacy.unit` is refused or named."""

import sys

import h5py
import numpy as np
import pytest
from support.runs.simulate import execute

from healmpi.cli.dispatch import main
from healmpi.config.configuration import Config
from healmpi.config.identity import MAY_CHANGE
from healmpi.runs.preparation import preview, without_clock
from healmpi.settings import UsageError

pytest.importorskip("opacus")

NODE, SAMPLE = (("privacy.noise=1", f"privacy.unit={unit}") for unit in ("node", "sample"))
PLANNED = "privacy.unit=node", "privacy.epsilon=8"
SMALL = "data.dataset=synthetic", "model.name=logistic", "learner.optimizer=sgd", "run.cycles=2"
UNSCALED = "data.scaling=none"


def resolved(*overrides: str) -> Config:
    return Config.load(None, overrides).resolve(1)


def remarks(capsys, *overrides: str) -> str:
    """What a dry run says on privacy."""
    preview(resolved(*overrides))
    return "\n".join(one for one in capsys.readouterr().err.splitlines() if "privacy: " in one)


def dry_run(*overrides: str) -> int:
    return main(["run", "--dry-run", *(f"--set={one}" for one in overrides)])


@pytest.fixture
def table(tmp_path) -> tuple[str, ...]:
    """The options that read a private table, which has a gap."""
    rng = np.random.default_rng(0)
    rows = [f"{rng.normal():.4f},{'ab'[i % 2]},{rng.normal():.4f},{i // 7 % 2}" for i in range(200)]
    path = tmp_path / "patients.csv"
    path.write_text("\n".join(["age,ward,dose,label", *rows, ",a,0.5,1"]))
    return f"data.file={path}", "data.label=label"


@pytest.mark.parametrize("unit", [NODE, SAMPLE], ids=["node", "sample"])
@pytest.mark.parametrize(
    ("overrides", "said"),
    [
        (["run.algorithm=fedavg"], "rule.weighting"),
        (["run.algorithm=federated", "rule.control_variates=true"], "learner.local_steps"),
        (["run.algorithm=gradient-tracking"], "learner.local_steps"),
        (["run.algorithm=elevator"], "trains no models"),
        (["privacy.noise=0", "privacy.epsilon=8", "run.megabytes=1"], "privacy.trainings"),
        (["privacy.delta=0.1", "run.nodes=10"], "privacy.delta"),
    ],
)
def test_a_dry_run_refuses_options_that_void_the_guarantee(capsys, unit, overrides, said):
    assert dry_run(*SMALL, *unit, *overrides) == 2
    assert said in capsys.readouterr().err


def test_delta_is_compared_with_the_number_of_units(capsys):
    assert remarks(capsys, *SMALL, *NODE, "privacy.delta=0.01")
    with pytest.raises(UsageError, match=r"privacy\.delta.*training samples"):
        without_clock(resolved(*SMALL, *SAMPLE, "privacy.delta=0.01"))


def test_without_opacus_a_run_is_refused_but_its_configuration_opens(capsys, monkeypatch):
    monkeypatch.setitem(sys.modules, "opacus", None)
    assert resolved(*SMALL, *NODE).privacy.noise == 1
    assert dry_run(*SMALL, *NODE) == 2
    assert "Opacus" in capsys.readouterr().err


@pytest.mark.parametrize("start", [preview, without_clock])
@pytest.mark.parametrize(
    ("overrides", "option"),
    [
        ([], "data.scaling"),
        ([UNSCALED, "data.gaps=fill"], "data.gaps"),
        ([UNSCALED, "task.name=regression", "data.label=dose"], "task.scale_targets"),
    ],
)
def test_statistics_of_private_data_are_refused(table, start, overrides, option):
    start(resolved(*table, *overrides))
    with pytest.raises(UsageError, match=option):
        start(resolved(*table, *NODE, *overrides))


def test_classes_categories_and_vocabularies_of_private_data_are_named(capsys, table, tmp_path):
    said = remarks(capsys, *table, *NODE, UNSCALED)
    assert "the list of classes" in said and "categories" in said
    assert "scaling" not in said and "harmless" not in said
    words = np.random.default_rng(0).integers(97, 123, 20_000, np.uint8)
    (tmp_path / "letters.txt").write_bytes(words.tobytes())
    said = remarks(capsys, "data.dataset=text", f"data.file={tmp_path / 'letters.txt'}", *SAMPLE)
    assert "the vocabulary" in said and "one row of tokens" in said


def test_public_data_may_be_scaled_and_that_is_named(capsys):
    assert "public: the scaling of features" in remarks(capsys, *NODE)
    assert "scaling" not in remarks(capsys, *SMALL, *NODE, UNSCALED)
    assert remarks(capsys, *SMALL) == ""


@pytest.mark.parametrize(
    ("overrides", "said"),
    [
        (["run.algorithm=federated", "rule.control_variates=true"], "control variates are"),
        (["run.algorithm=gradient-tracking"], "gradient tracking are"),
        (["clock.kind=virtual"], "the time that a node trains"),
    ],
)
def test_what_rules_and_clocks_add_is_named(capsys, overrides, said):
    options = *SMALL, *NODE, "learner.local_steps=2"
    assert said in remarks(capsys, *options, *overrides)
    assert said not in remarks(capsys, *options)


CUSTOM = """
import numpy as np
from healmpi.algorithms.epidemic import Epidemic
from healmpi.datasets.partition import Partition
from healmpi.learning.tasks.classification import Classification

class MyRule(Epidemic): pass
class MyTask(Classification): pass
class Copies(Partition):
    def assign(self, data, nodes, rng):
        return [np.arange(50)] * nodes
"""


def test_custom_classes_are_named_and_copies_of_samples_are_refused(capsys, tmp_path):
    path = tmp_path / "own_private.py"
    path.write_text(CUSTOM)
    own = "run.algorithm=ring", f"rule.factory={path}:MyRule", f"task.factory={path}:MyTask"
    said = remarks(capsys, *SMALL, *NODE, *own)
    assert "MyRule sends neither" in said and "MyTask takes nothing" in said
    with pytest.raises(UsageError, match="no sample twice"):
        preview(resolved(*SMALL, *NODE, f"partition.factory={path}:Copies"))


def test_the_length_of_a_run_may_change_unless_the_noise_was_planned_from_it():
    def difference(*overrides: str) -> str:
        short, long = (resolved(*SMALL, *overrides, f"run.cycles={n}").identity() for n in (2, 3))
        return long.difference(short, MAY_CHANGE)

    assert "the noise for privacy.epsilon was planned from it" in difference(*PLANNED)
    assert difference(*PLANNED, "privacy.trainings=5") == difference(*NODE) == ""


def test_a_run_prints_its_remarks_and_stores_them(capsys, tmp_path):
    path = execute((*SMALL, *NODE), tmp_path / "private.h5")
    printed = capsys.readouterr().err
    with h5py.File(path) as file:
        stored = file["provenance"].attrs["privacy_remarks"]
    assert "is a simulation of privacy" in stored and "are not private" in stored
    assert all(f"note: {line}" in printed for line in stored.splitlines())
    assert main(["info", str(path)]) == 0
    assert "run.seed" in capsys.readouterr().out
