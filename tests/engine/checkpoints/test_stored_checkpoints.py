"""Checkpoints of every released format resume, with the numbers that their version would have given.

If one of these tests fails after a change of healmpi, the change alters either what a checkpoint
holds (engine/checkpoints/migrations) or what a run computes (runs/computation.py).
"""

import contextlib
import functools
import itertools
import json
import math
import re
import shutil
import tarfile
import tempfile
from dataclasses import replace
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.clocks.realtime_runs import overload
from support.engine.stored_arrays import loaded_arrays, stored_arrays
from support.engine.stored_checkpoints import FAST_RUNS, RUNS, STOP, expected
from support.launch import SUPPORT
from support.results.digests import LEARNT, probe
from support.results.stored_parts import add_to, seal
from support.runs.simulate import until

from healmpi import state
from healmpi.engine.checkpoints import checkpoint
from healmpi.finished_runs.replay_run import replay
from healmpi.results import info
from healmpi.results.folder import PartsFolder
from healmpi.runs import computation
from healmpi.settings import UsageError

ARCHIVES = {path.name.partition(".")[0]: path for path in (SUPPORT / "checkpoints").iterdir()}

CORRECTED = dict.fromkeys(FAST_RUNS, 7) | {
    "federated-scaffold": 2,
    "fedbuff-normed": 3,
    "butterfly": 8,
}
"""Runs that a correction concerns, with the first version of the computation that has it."""

SPARED = {"diloco-standby": 12, "heal-diloco-topk": 12}
"""The same for runs that a correction may concern, but in which its case does not occur."""

NOT_SPARED = {(f"format-8-with-version-{version}", "heal-diloco-topk") for version in (10, 11)}
"""Archives in which the case does occur: here a group of hubs averages after the stop."""


def contents(archive: Path) -> dict:
    with tarfile.open(archive) as packed:
        # A search by name would decompress the whole archive.
        member = next(member for member in packed if member.name == "expected.json")
        return json.load(packed.extractfile(member))


STORED = {name: contents(path) for name, path in sorted(ARCHIVES.items())}


def is_real(run: str) -> bool:
    return run.endswith("real-time")


def has_models(run: str) -> bool:
    return not run.startswith("overlay")


SHORT = {
    ("format-3", "heal-busy"),
    ("format-4", "heal-diloco-topk"),
    ("format-5", "fedavg-yogi"),
    ("format-6", "federated-serial"),
    ("format-6-heal-fast", "fast-normed"),
    ("format-7-learnt", "fast-busy"),
    ("format-8-learnt", "fast-eager"),
}
"""The short tests load and resume these runs."""


def runs(wanted) -> list:
    return [
        pytest.param(name, run, marks=[pytest.mark.smoke] if (name, run) in SHORT else [])
        for name, known in STORED.items()
        for run in known["runs"]
        if wanted(run, known["computation"] < CORRECTED.get(run, 0) or (name, run) in NOT_SPARED)
    ]


@pytest.fixture(scope="module")
def copy_of(tmp_path_factory):
    """Return a function that puts a stored run into a new folder, and returns its output path."""
    top = tmp_path_factory.mktemp("stored")

    def copy(name: str, run: str) -> Path:
        if not (top / name).exists():
            with tarfile.open(ARCHIVES[name], "r|xz") as packed:
                packed.extractall(top / name, filter="data")
        folder = Path(tempfile.mkdtemp(dir=top))
        for path in (top / name).iterdir():
            if path.name.startswith(("network.py", f"{run}.")):
                copy_path = shutil.copytree if path.is_dir() else shutil.copy
                copy_path(path, folder / path.name)
        return folder / f"{run}.h5"

    yield copy
    shutil.rmtree(top)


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
def resumed(copy_of):
    """Return a function that resumes a stored run in one process, once, and returns its results."""

    @functools.cache
    def results(name: str, run: str) -> Path:
        out = copy_of(name, run)
        may_have_twin = name == MIDDLE and run not in CORRECTED
        if may_have_twin and saved_in(out) == saved_in(copy_of(LATER, run)):
            return results(LATER, run)
        with contextlib.chdir(out.parent):
            return until(STORED[name]["runs"][run]["set"], out, None)

    return results


numbers_in = functools.cache(expected)
conclusion_of = functools.cache(info.conclusion)


@pytest.fixture(scope="module")
def this_torch() -> str:
    return probe()


@pytest.mark.smoke
def test_there_are_checkpoints_of_all_formats_and_of_this_computation():
    formats = {f"format-{one}" for one in range(checkpoint.OLDEST, checkpoint.VERSION + 1)}
    assert formats <= STORED.keys()
    newest = [one for one in STORED.values() if one["computation"] == computation.VERSION]
    assert [one["runs"].keys() for one in newest][-1:] == [RUNS.keys()]


def test_the_runs_of_the_newest_archive_have_learnt_their_two_classes():
    *_, newest = STORED.values()
    for run, stored in newest["runs"].items():
        if not is_real(run) and has_models(run):
            assert np.nanmedian(stored["loss"]) < 0.8 * math.log(2), run


STATISTICS = 8
"""In the runs called "normed", BatchNorm's statistics are so many values at the end of a model."""

DROPPED = {
    "format-6-heal-fast": r"/(_global|_hub|_sent|_answer)\b",
    "format-7": r"/_exchange/(_slices|_hub/_parts)\b",
}
"""By the beginning of an archive's name: the places of heal-fast's round that a migration drops."""


@pytest.mark.gate
@pytest.mark.parametrize(("name", "run"), runs(lambda run, is_corrected: has_models(run)))
def test_weights_momentum_and_optimizers_are_loaded_bit_for_bit(name, run, copy_of):
    out = copy_of(name, run)
    stored = stored_arrays(out)
    with contextlib.chdir(out.parent):
        loaded = loaded_arrays(STORED[name]["runs"][run]["set"], out)

    assert any(place.endswith("/model") for place in stored)
    if name in ("format-3", "format-4") and run == "fedbuff-normed":
        # Its updates get the server's statistics.
        (model,) = stored["nodes/0/rule/model"]
        for update in stored["nodes/0/rule/_buffer"]:
            update[-STATISTICS:] = model[-STATISTICS:]
    dropped = [pattern for beginning, pattern in DROPPED.items() if name.startswith(beginning)]
    for place, arrays in stored.items():
        if not any(re.search(pattern, place) for pattern in dropped):
            assert bits_of(loaded.get(place, [])) == bits_of(arrays), place


def bits_of(arrays) -> list:
    """Equal neighbours count once, since a migration may give one array to two parts of a rule."""
    return [bits for bits, _ in itertools.groupby(array.tobytes() for array in arrays)]


@pytest.mark.gate
@pytest.mark.parametrize(("run", "remembered"), [("fast", "_before"), ("fast-normed", "_ahead")])
def test_heal_fast_of_format_6_keeps_its_global_model_and_momentum(run, remembered, copy_of):
    """That format has two models of the outer optimizer, and later ones 0.9 of their difference."""
    out = copy_of("format-6-heal-fast", run)
    stored = stored_arrays(out)
    with contextlib.chdir(out.parent):
        loaded = loaded_arrays(FAST_RUNS[run], out)

    rules = [
        place.partition("/_global")[0]
        for place in stored
        if f"_global/_outer/{remembered}" in place
    ]
    assert len(rules) > 3
    trained = slice(-STATISTICS if run == "fast-normed" else None)  # the others have no momentum
    for rule in rules:
        (model,) = stored[f"{rule}/model"]
        (dealt,) = loaded[f"{rule}/_exchange/copy/dealt"]
        assert sorted(dealt) == sorted(model)
        (later,) = stored[f"{rule}/_global/_outer/model"]
        (earlier,) = stored[f"{rule}/_global/_outer/{remembered}"]
        (coast,) = loaded[f"{rule}/_exchange/copy/coast"]
        np.testing.assert_array_equal(coast[trained], np.float32(0.9) * (later - earlier)[trained])


SAME = runs(lambda run, is_corrected: not is_real(run) and not is_corrected)


@pytest.mark.parametrize(("name", "run"), SAME)
def test_a_stored_checkpoint_gives_the_numbers_of_an_uninterrupted_run(
    name, run, resumed, this_torch
):
    out, stored = resumed(name, run), STORED[name]["runs"][run]
    found = numbers_in(out)
    exact = {table: one for table, one in stored["tables"].items() if table not in LEARNT}
    assert {table: found["tables"].get(table) for table in exact} == exact
    # topk rounds whole models to bfloat16, with noise that their last bits choose. So another
    # processor agrees only to that precision. The one that has stored the run must give its bits.
    precision = 2**-7 if "rule.codec=topk" in stored["set"] else 1e-4
    np.testing.assert_allclose(found["loss"], stored["loss"], rtol=precision)
    assert conclusion_of(out)[0] == []
    with h5py.File(out) as file:
        says_so = "computed_differently" in file["provenance"].attrs
    assert says_so == (STORED[name]["computation"] < SPARED.get(run, 0))
    if this_torch == STORED[name]["probe"]:  # on other processors torch gives other last bits
        for table in LEARNT:
            assert found["tables"][table] == stored["tables"][table], table


DIFFERENT = runs(lambda run, is_corrected: is_corrected and not is_real(run))


@pytest.mark.parametrize(("name", "run"), DIFFERENT)
def test_a_corrected_run_continues_says_so_and_records_the_cycle(name, run, resumed, capfd):
    out = resumed(name, run)
    assert f"from cycle {STOP + 1} on the run is computed differently: " in capfd.readouterr().err
    found, stored = expected(out), STORED[name]["runs"][run]
    # From version 4 on, runs in which no hub dies differ only in their messages.
    corrected = "tables" if STORED[name]["computation"] >= 4 else "loss"
    assert found[corrected] != stored[corrected]
    # Format 6 resumes with a plain mean of all models, so the attack takes another course.
    if (name, run) != ("format-6-heal-fast", "fast-attacked"):
        assert np.nanmedian(found["loss"]) < 1.2 * np.nanmedian(stored["loss"])
    with h5py.File(out) as file:
        assert file["provenance"].attrs["computed_differently_from"] == STOP + 1
        assert f"differently from cycle {STOP + 1} on: " in file["summary"].attrs["notes"][0]
        assert file["summary"].attrs["verdict"] == "VALID"


REAL = runs(lambda run, is_corrected: is_real(run) and not is_corrected)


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


def test_a_run_whose_samples_were_split_differently_says_so(tmp_path, capfd):
    """Its part is given the partition that a version with another split would have written."""
    out = until(RUNS["epidemic"], tmp_path / "x.h5", STOP)
    index, part = checkpoint.find(PartsFolder(out)), PartsFolder(out).part(0)
    checkpoint.commit(PartsFolder(out), replace(index, healmpi="0.1.0"))
    add_to(part, "partition/sample_indices", 0)
    seal(part)
    until(RUNS["epidemic"], out, None)
    assert "differently: the samples are split or read differently" in capfd.readouterr().err
    assert info.conclusion(out)[0] == []
