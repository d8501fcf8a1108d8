"""The figures of class C equal those worked out by hand, and the class ends with them."""

import os
import subprocess

import h5py
import pytest
from support.launch import SUPPORT, healmpi, healmpi_mpi, mpirun, run_command, sets
from support.results.results_sample import (
    config,
    finish,
    group_row,
    open_writer,
    random_run,
    write_run,
)

from healmpi.config.configuration import Config
from healmpi.machine.cores import CoreWait
from healmpi.results import info, merge
from healmpi.results.schema import HEADLINE_FIGURES, PHASES
from healmpi.results.writer import FaultRow
from healmpi.settings import UsageError
from healmpi.suites import suite_file

SECONDS = [50, 2, 4, 9, 10, 20, 40]
FACTS = {
    "model_bytes": 2 * 10**9,
    "allreduce_s": 0.5,
    "bare_s": 1.8,
    "peak_memory_bytes": 7 * 10**6,
}


def figures_with(folder, stale=(), without_hub=(), apart=(), times=SECONDS) -> dict[str, float]:
    """Three nodes on two ranks, with a fault in the third cycle from the end.

    times: the seconds of each cycle. The other arguments are cycles.
    """
    rows = random_run(folder, cycles=len(times))
    for of_rank in rows:
        for row, seconds in zip(of_rank, times, strict=True):
            row.seconds[:] = 0
            row.seconds[:, PHASES.index("train")] = seconds / 8  # rank 0 has two nodes
            row.seconds[:, PHASES.index("messaging")] = 3 * seconds / 8
            row.seconds[:, PHASES.index("evaluation")] = 1000
            row.bytes_in[:], row.bytes_out[:] = 0, 0
            row.bytes_in[0, :] = 10**9 * seconds  # of all kinds
            row.trained[:] = True
            row.staleness[:] = row.cycle in stale
            row.is_hub[:] = row.cycle not in without_hub
    groups = [group_row(cycle=cycle, members=(0,)) for cycle in apart]
    faults = [FaultRow(len(times) - 2, 2, 0, "crash", "start")]
    out = write_run(folder / "a.h5", rows, groups, faults, rank_facts=FACTS)
    _, figures = info.conclusion(merge.merge(out, remove_parts=True))
    return {figure.name: figure.value for figure in figures if figure.name in HEADLINE_FIGURES}


@pytest.mark.parametrize("flaw", ["stale", "without_hub", "apart"])
def test_only_whole_cycles_give_the_speed_and_end_the_healing(flaw, tmp_path):
    figures = figures_with(tmp_path, **{flaw: (4, 5)})
    with h5py.File(tmp_path / "a.h5") as file:
        kinds_with_models = file["cycles/carries_model"][:].sum()
    assert figures == {
        "peak_memory_mb": 7,
        "healing_cycles": 2,
        "healing_s": 10 + 20,
        "allreduce_s": 0.5,
        "allreduce_gb_per_s": 2 * 2 / 0.5,
        "timed_cycles": 2,
        "cycle_s": 3,
        "averaging_s": 2.25,
        "busiest_link_models": kinds_with_models * 3 / 2,
        "allreduce_ratio": 0.5 / 2.25,
        "bare_s": 1.8,
        "bare_ratio": 1.8 / 2.25,
        "averaging_gb_per_s_min": 3 * 2 / 3,
        "averaging_gb_per_s_max": 3 * 2 / 1.5,
    }
    assert notes_in(tmp_path)[-1].startswith(
        "there is no headline figure: it needs 20 timed cycles, and the run has 2."
    )


def notes_in(folder) -> list[str]:
    with h5py.File(folder / "a.h5") as file:
        return list(file["summary"].attrs.get("notes", ()))


def test_the_headline_comes_from_the_cycles_after_the_warm_up(tmp_path):
    warm_up = [50, 30, 20, 12, 12, 12]
    figures = figures_with(tmp_path, times=[*warm_up, *[7, 9] * 12, 1, 1, 1])
    assert figures["timed_cycles"] == 24
    assert figures["averaging_s"] == 0.75 * 8
    assert figures["averaging_gb_per_s"] == 3 * 2 / 6
    # Trimming leaves 16 of 24 times, and each is an eighth off their mean.
    error = (24 / 23) ** 0.5 / 8 * 24**0.5 / 16
    assert figures["averaging_interval"] == pytest.approx(2.2 * error)
    assert not any("headline" in note for note in notes_in(tmp_path))


def test_a_headline_with_a_wide_interval_is_not_given(tmp_path):
    figures = figures_with(tmp_path, times=[50, *[6, 10] * 12, 1, 1, 1])
    assert figures["averaging_s"] == 0.75 * 8
    assert "averaging_gb_per_s" not in figures
    assert notes_in(tmp_path)[-1].startswith(
        "there is no headline figure: its interval is +-17.2 %, and the limit 10 %."
    )


def test_the_overlay_takes_the_time_of_the_last_warm_up_cycle(tmp_path):
    options = sets("model.hidden=[4]", "run.cycles=2", "faults.crash_cycle=2")
    assert healmpi("suite", "C", *options, "-o", "C", cwd=tmp_path).code == 0
    with h5py.File(tmp_path / "C/heal-s1.h5") as file:
        seconds = file["cycles/seconds"][list(file["cycles/cycle"]).index(0)]
        expected = seconds.sum() - seconds[:, PHASES.index("evaluation")].sum()
        assert file["summary/overlay_s"][()] == pytest.approx(expected, rel=1e-5)


def test_a_run_that_does_not_heal_has_no_time_to_heal(tmp_path):
    assert "healing_s" not in figures_with(tmp_path, stale=(5, 6, 7))


@pytest.mark.parametrize(
    ("host", "binding", "expected"),
    [
        ("a", "2-3", []),
        ("b", "0-1", []),
        ("a", "1,5", ["4 threads shared 3 cores on a, so the times are not meaningful"]),
    ],
)
def test_the_file_warns_if_ranks_shared_their_cores(host, binding, expected, tmp_path):
    out = tmp_path / "a.h5"
    places = [{"host": "a", "binding": "0-1"}, {"host": host, "binding": binding}]
    for rank, (row,) in enumerate(random_run(out, counts=(1, 1), cycles=1)):
        writer = open_writer(out, rank, 2, range(rank, rank + 1), 2, config(1, 2))
        writer.append(row, [], [])
        finish(writer, 1, rank_facts={"threads": 2, "cores": 2} | places[rank])
    with h5py.File(merge.merge(out, remove_parts=True)) as file:
        assert list(file["summary"].attrs.get("notes", ())) == expected


@pytest.mark.parametrize(("share", "warns"), [(0.1, False), (0.4, True), (float("nan"), False)])
def test_the_file_warns_if_another_job_had_the_core(share, warns, tmp_path):
    out = write_run(
        tmp_path / "a.h5", random_run(tmp_path), [], [], rank_facts={"core_wait_share": share}
    )
    warning = "rank 0 waited for a core for 40 % of its time, so the times are not meaningful"
    with h5py.File(merge.merge(out, remove_parts=True)) as file:
        assert (warning in list(file["summary"].attrs.get("notes", ()))) == warns


def test_the_kernel_tells_that_another_process_takes_half_of_the_core():
    given = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [min(given)])
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as other:
        try:
            waiting = CoreWait()
            sum(range(10**7))
            assert 0.25 < waiting.share() < 1
        finally:
            other.kill()
            os.sched_setaffinity(0, given)


@pytest.mark.parametrize("option", ["clock.kind=realtime", "run.algorithm=elevator"])
def test_the_figures_need_models_and_lockstep(option):
    with pytest.raises(UsageError, match=r"results\.headline"):
        Config.load(None, ["results.headline=true", option]).resolve()


@pytest.mark.parametrize(("ranks", "nodes", "hubs"), [(1, 4, 2), (5, 5, 2), (1001, 1001, 126)])
def test_class_c_grows_with_the_ranks(ranks, nodes, hubs):
    (experiment,) = suite_file.load("C", ranks=ranks).experiments
    assert experiment.config.run.nodes == nodes
    assert experiment.config.elevator.hub_count == hubs
    assert experiment.config.topology.view_size == nodes - 1
    assert (experiment.config.faults.crash_cycle, experiment.config.run.cycles) == (61, 63)


@pytest.mark.parametrize(
    "entry",
    [
        "run.nodes = {each = 1}",
        '"run.nodes" = 1',
        '"run.nodes" = {least = 4}',
        '"run.nodes" = {each = nan}',
        '"run.nodes" = {each = "1"}',
        '"run.nodes" = {each = 1, most = 4}',
    ],
)
def test_a_wrong_entry_of_per_rank_is_refused(entry, tmp_path):
    (tmp_path / "a.toml").write_text(f"[axes]\nseed = [1]\n[per_rank]\n{entry}")
    with pytest.raises(UsageError, match=r"per_rank\.run"):
        suite_file.load(str(tmp_path / "a.toml"))


@pytest.mark.mpi
def test_class_c_ends_with_its_figures_and_records_the_memory_of_each_rank(tmp_path):
    small = sets("model.hidden=[10]", "run.cycles=25", "faults.crash_cycle=23")
    done = healmpi_mpi("mpich", 4, "suite", "C", *small, "-o", "C", cwd=tmp_path)
    assert done.code == 0, done.err
    ending = done.out.partition("\nVALID\n")[2].splitlines()
    figures = {name: float(value) for _, name, value, _ in map(str.split, ending)}
    is_wide = figures["averaging_interval"] > 0.1  # as it may be on a busy machine
    assert ("note: there is no headline figure" in done.out) == is_wide
    assert list(figures) == list(HEADLINE_FIGURES)[: -1 if is_wide else None]
    assert figures["timed_cycles"] in (20, 21)
    assert "FOM healing_cycles 1 cycle" in ending
    with h5py.File(tmp_path / "C/heal-s1.h5") as file:
        assert file["ranks/model_bytes"][0] == 4 * (101 * 10 + 11 * 10)
        assert (file["ranks/peak_memory_bytes"][:] > 10**7).all()
        assert (file["ranks/core_wait_share"][:] < 1).all()
        assert file["ranks/communicators_created"][:].all()


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 2), ("mpich", 3)])
def test_the_bare_calls_move_the_bytes_of_the_run_and_add_all_models(flavour, ranks, tmp_path):
    done = run_command(
        [*mpirun(flavour, ranks), "-m", "mpi4py", SUPPORT / "results/bare_ranks.py"], tmp_path
    )
    assert done.code == 0 and done.out.count("all agree") == ranks, done.err
