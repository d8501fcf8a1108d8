"""Checkpoints of every released format resume, with the numbers that their version would have given.

If one of these tests fails after a change of healmpi, the change alters either what a checkpoint
holds (engine/checkpoints/migrations.py) or what a run computes (runs/computation.py).
"""

import functools
import json
import shutil
import tarfile
from dataclasses import replace
from pathlib import Path

import h5py
import numpy as np
import pytest
from digests import LEARNT, probe
from launch import SUPPORT
from realtime_runs import overload
from simulate import until
from stored_checkpoints import FAST_RUNS, RUNS, STOP, expected

from healmpi import state
from healmpi.engine.checkpoints import checkpoint
from healmpi.results import info
from healmpi.results.folder import PartsFolder
from healmpi.results.part_integrity import chain_again
from healmpi.runs import computation
from healmpi.runs.replay_run import replay
from healmpi.settings import UsageError

ARCHIVES = {path.name.partition(".")[0]: path for path in (SUPPORT / "checkpoints").iterdir()}

CORRECTED = dict.fromkeys(FAST_RUNS, 7) | {"federated-scaffold": 2, "fedbuff-normed": 3}
"""Runs that a correction concerns, with the first version of the computation that has it."""


def contents(archive: Path) -> dict:
    with tarfile.open(archive) as packed:
        # A search by name would decompress the whole archive.
        member = next(member for member in packed if member.name == "expected.json")
        return json.load(packed.extractfile(member))


STORED = {name: contents(path) for name, path in sorted(ARCHIVES.items())}


def is_real(run: str) -> bool:
    return run.endswith("real-time")


def is_short(name: str, run: str) -> bool:
    """The short tests resume every twelfth run of an archive, and other ones in each archive."""
    if (name, run) == ("format-8", "fast-busy"):
        return True  # none of those is an uncorrected run of heal-fast
    place = list(STORED[name]["runs"]).index(run)
    return not is_real(run) and place % 12 == list(STORED).index(name)


def runs(wanted) -> list:
    return [
        pytest.param(name, run, marks=[pytest.mark.smoke] if is_short(name, run) else [])
        for name, known in STORED.items()
        for run in known["runs"]
        if wanted(run, known["computation"] < CORRECTED.get(run, 0))
    ]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Return a folder with the files of each archive, below its name."""
    folder = tmp_path_factory.mktemp("stored")
    for name, path in ARCHIVES.items():
        with tarfile.open(path) as packed:
            packed.extractall(folder / name, filter="data")
    yield folder
    shutil.rmtree(folder)


def saved_in(out: Path) -> tuple:
    """Return what a checkpoint holds, apart from durations and from who wrote it."""
    parts = PartsFolder(out)
    index = checkpoint.find(parts)
    hosts = [checkpoint.read_state(parts, index, rank)["host"] for rank in range(index.ranks)]
    tree, arrays = state.encode(hosts)
    return index.version, index.config, index.sources, tree, [array.tobytes() for array in arrays]


MIDDLE, LATER = "format-7-computation-5", "format-7-computation-6"
"""Most checkpoints of these archives are equal. Those of format-7 show that no correction since an
even earlier computation concerns them.
"""


@pytest.fixture(scope="module")
def resumed(folder):
    """Return a function that resumes a stored run in one process, once, and returns its results."""

    @functools.cache  # resuming removes the checkpoint
    def are_twins(run: str) -> bool:
        if run in CORRECTED or run not in STORED[MIDDLE]["runs"]:
            return False
        return saved_in(folder / MIDDLE / f"{run}.h5") == saved_in(folder / LATER / f"{run}.h5")

    def results(name: str, run: str) -> Path:
        if name in (MIDDLE, LATER) and are_twins(run):
            name = LATER
        out = folder / name / f"{run}.h5"
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(out.parent)
            return out if out.exists() else until(STORED[name]["runs"][run]["set"], out, None)

    return results


numbers_in = functools.cache(expected)
conclusion_of = functools.cache(info.conclusion)


@pytest.fixture(scope="module")
def this_torch() -> str:
    return probe()


@pytest.mark.slow
@pytest.mark.smoke
def test_there_are_checkpoints_of_all_formats_and_of_this_computation():
    formats = {f"format-{one}" for one in range(checkpoint.OLDEST, checkpoint.VERSION + 1)}
    assert formats <= STORED.keys()
    newest = [one for one in STORED.values() if one["computation"] == computation.VERSION]
    assert [one["runs"].keys() for one in newest][-1:] == [RUNS.keys()]


SAME = runs(lambda run, is_corrected: not is_real(run) and not is_corrected)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "run"), SAME)
def test_a_stored_checkpoint_gives_the_numbers_of_an_uninterrupted_run(name, run, resumed):
    out, stored = resumed(name, run), STORED[name]["runs"][run]
    found = numbers_in(out)
    exact = {table: one for table, one in stored["tables"].items() if table not in LEARNT}
    assert {table: found["tables"].get(table) for table in exact} == exact
    np.testing.assert_allclose(found["loss"], stored["loss"], rtol=1e-4)
    assert conclusion_of(out)[0] == []
    with h5py.File(out) as file:
        assert "computed_differently" not in file["provenance"].attrs


@pytest.mark.slow
@pytest.mark.parametrize(("name", "run"), SAME)
def test_with_the_same_torch_its_models_have_the_same_bits(name, run, resumed, this_torch):
    if this_torch != STORED[name]["probe"]:
        pytest.skip("torch gives other last bits here than where the checkpoint was written")
    found, stored = numbers_in(resumed(name, run))["tables"], STORED[name]["runs"][run]["tables"]
    assert [found[table] for table in LEARNT] == [stored[table] for table in LEARNT]


DIFFERENT = runs(lambda run, is_corrected: is_corrected and not is_real(run))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "run"), DIFFERENT)
def test_a_corrected_run_continues_says_so_and_records_the_cycle(name, run, resumed, capfd):
    out = resumed(name, run)
    assert f"from cycle {STOP + 1} on the run is computed differently: " in capfd.readouterr().err
    found, stored = expected(out), STORED[name]["runs"][run]
    # From version 4 on, runs in which no hub dies differ only in their messages.
    corrected = "tables" if STORED[name]["computation"] >= 4 else "loss"
    assert found[corrected] != stored[corrected]
    with h5py.File(out) as file:
        assert file["provenance"].attrs["computed_differently_from"] == STOP + 1
        assert f"differently from cycle {STOP + 1} on: " in file["summary"].attrs["notes"][0]
        assert file["summary"].attrs["verdict"] == "VALID"


REAL = runs(lambda run, is_corrected: is_real(run) and not is_corrected)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "run"), REAL)
def test_a_stored_run_in_real_time_resumes_and_can_be_replayed(name, run, resumed, this_torch):
    out = resumed(name, run)
    assert info.identity(out)[0], "the run is complete"
    has_other_bits = this_torch != STORED[name]["probe"]
    try:
        report = replay(out)
    except UsageError as error:
        # If a correction concerns the run, a replay takes it for the cause of the other bits.
        assert has_other_bits and run in CORRECTED, error
        assert "since another version of healmpi computed the run" in str(error)
    else:
        assert "INCOMPLETE" not in report.text
    if has_other_bits:
        pytest.skip("torch gives other last bits here, so the first models cannot be recomputed")
    assert report.good, report.text


CORRECTED_REAL = runs(lambda run, is_corrected: is_real(run) and is_corrected)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "run"), CORRECTED_REAL)
def test_a_corrected_run_in_real_time_resumes_and_says_why_it_has_no_replay(name, run, resumed):
    out = resumed(name, run)
    assert info.identity(out)[0], "the run is complete"
    of_a_busy_machine = overload(out)
    for reason in info.conclusion(out)[0]:
        assert any(words in reason for words in of_a_busy_machine), reason
    with h5py.File(out) as file:
        assert "computed_differently" in file["provenance"].attrs
    with pytest.raises(UsageError, match="cannot be replayed, since another version of healmpi"):
        replay(out)


@pytest.mark.slow
def test_a_run_whose_samples_were_split_differently_says_so(tmp_path, capfd):
    """Its part is given the partition that a version with another split would have written."""
    out = until(RUNS["epidemic"], tmp_path / "x.h5", STOP)
    index, part = checkpoint.find(PartsFolder(out)), PartsFolder(out).part(0)
    checkpoint.commit(PartsFolder(out), replace(index, healmpi="0.1.0"))
    with h5py.File(part, "r+") as file:
        file["partition/sample_indices"][:] = file["partition/sample_indices"][:][::-1]
        chain_again(file, int(file["flushes"][:].any(axis=1).sum()) - 1)
    until(RUNS["epidemic"], out, None)
    assert "differently: the samples are split or read differently" in capfd.readouterr().err
    assert info.conclusion(out)[0] == []
