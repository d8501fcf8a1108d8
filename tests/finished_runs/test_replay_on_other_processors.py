"""If a replay finds other bits, it names the processor as the cause only if that differs."""

import shutil

import h5py
import pytest
from support.runs.simulate import execute

from healmpi.cli.dispatch import main
from healmpi.engine import provenance
from healmpi.finished_runs.replay_run import Processor, other_processor_lines, replay

RUN = (
    *("data.dataset=synthetic", "data.samples=120", "data.features=3", "model.name=logistic"),
    *("run.algorithm=ring", "run.nodes=4", "run.cycles=2"),
    *("clock.kind=realtime", "clock.period_s=0.05", "clock.slack_ms=600000"),
)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    return execute(RUN, tmp_path_factory.mktemp("original") / "run.h5")


@pytest.fixture
def run(original, tmp_path):
    return shutil.copytree(original.parent, tmp_path / "copy") / original.name


def alter_a_model(path):
    with h5py.File(path, "r+") as file:
        file["cycles/model_crc32"][-1, 0] ^= 1


def record_ranks(path, **columns):
    """Replace columns of /ranks. None removes one."""
    with h5py.File(path, "r+") as file:
        for name, texts in columns.items():
            del file["ranks"][name]
            if texts is not None:
                file["ranks"][name] = texts


def test_other_bits_from_another_processor_name_both_processors(run, capsys):
    alter_a_model(run)
    record_ranks(run, cpu_model=["Abacus 9"], cpu_capability=["BEADS"])
    assert main(["replay", str(run)]) == 3
    _, wrong, cause, of_run, of_replay, _ = capsys.readouterr().out.splitlines()
    assert wrong.startswith("WRONG") and "likely cause is another type of processor" in cause
    assert of_run.endswith(" Abacus 9 (BEADS)")
    assert of_replay.endswith(f" {provenance.cpu_model()} ({provenance.capability()})")


def test_other_vector_instructions_count_as_another_type(run):
    alter_a_model(run)
    record_ranks(run, cpu_capability=["BEADS"])
    assert f"{provenance.cpu_model()} (BEADS)" in replay(run).text


def test_one_rank_on_another_processor_is_enough():
    here = Processor(provenance.cpu_model(), provenance.capability())
    assert other_processor_lines([here]) == []
    assert "Abacus 9" in other_processor_lines([here, Processor("Abacus 9", "")])[1]


@pytest.mark.parametrize(
    "columns",
    [
        pytest.param({}, id="same type"),
        pytest.param({"cpu_capability": [""]}, id="without torch"),
        pytest.param({"cpu_model": [""], "cpu_capability": [""]}, id="dead rank"),
        pytest.param({"cpu_model": None, "cpu_capability": None}, id="not recorded"),
    ],
)
def test_a_processor_that_is_not_known_to_differ_is_not_blamed(run, columns):
    alter_a_model(run)
    record_ranks(run, **columns)
    _, last_line = replay(run).text.splitlines()
    assert last_line.startswith("WRONG") and "processor" not in last_line


def test_the_same_bits_from_another_processor_are_right(run):
    record_ranks(run, cpu_model=["Abacus 9"])
    report = replay(run)
    assert report.good and "processor" not in report.text
