"""Class C's timed cycles have only the averaging, spread evenly, at any size."""

import math
from collections import Counter

import h5py
import pytest
from class_c_simgrid import timed_cycle
from support.checkout import ROOT
from support.launch import healmpi_mpi, python, run_command, sets
from support.results.compare import assert_same
from support.runs.simulate import bits, simulate_config

from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.bench import pattern, pattern_record
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.messages import MODEL
from healmpi.overlay.elevator.node import KINDS
from healmpi.settings import UsageError
from healmpi.suites import suite_file

SHORT = ("model.hidden=[4]", "run.cycles=5", "faults.crash_cycle=4")
RESTING = (
    *("run.nodes=8", "run.cycles=6", "run.warmup_cycles=2", "run.overlay_rests=true"),
    *("elevator.counts_itself=true", "data.dataset=synthetic", "model.name=logistic"),
)


def class_c(nodes, *overrides):
    return suite_file.load("C", overrides, ranks=nodes).experiments[0].config


@pytest.mark.parametrize("nodes", [4, 5, 6, 7, 9, 16, 17, 23, 33, 70])
def test_the_hubs_emerge_in_the_warm_up_and_heal_in_the_cycle_of_the_crash(nodes):
    run = simulate_config(class_c(nodes, *SHORT))
    hubs = max(2, math.ceil(nodes / 8))
    assert (run.column("is_hub").sum(axis=1) == hubs).all()
    assert not run.column("staleness")[2:][run.column("alive")[2:]].any()
    assert run.column("alive").sum(axis=1).tolist() == [nodes] * 5 + [nodes - hubs] * 2


@pytest.mark.parametrize("nodes", [9, 23, 70])
def test_no_hub_has_more_than_its_share_of_the_clients(nodes):
    run = simulate_config(class_c(nodes, *SHORT))
    received = run.of_kinds("messages_in", MODEL)[2:5, :, 0]
    clients = received[run.column("is_hub")[2:5]]
    assert clients.max() <= 7
    assert clients.max() - clients.min() <= 1


@pytest.mark.parametrize("direct", [True, False])
def test_the_overlay_rests_from_the_warm_up_until_the_first_fault(direct):
    run = simulate_config(class_c(12, *SHORT), direct)
    of_overlay = run.of_kinds("messages_out", *KINDS).sum(axis=(1, 2))
    assert run.column("cycle")[of_overlay > 0].tolist() == [-1, 0, 4, 5]
    assert run.of_kinds("messages_in", GLOBAL_MODEL)[2:].any(axis=(1, 2)).all()


def test_a_resting_overlay_gives_the_same_bits_after_a_resume():
    options = (*RESTING, "faults.crash_cycle=5", "faults.crash_hubs=all")
    assert_same(bits(options, stops=(0, 2, 5)), bits(options), "resumed")


@pytest.mark.parametrize(
    "option",
    ["clock.kind=simulated", "run.algorithm=federated", "run.warmup_cycles=0"],
)
def test_an_overlay_rests_only_in_lockstep_after_hubs_could_emerge(option):
    options = ["run.warmup_cycles=2", "run.overlay_rests=true", option]
    with pytest.raises(UsageError, match=r"run\.overlay_rests"):
        Config.load(None, options).resolve()


@pytest.mark.parametrize("nodes", [4, 1001, 10_000])
def test_every_node_has_a_whole_batch(nodes):
    data = class_c(nodes).chosen.data.settings
    assert data.samples * (1 - data.test_fraction) >= 8 * nodes


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 9)])
def test_class_c_has_the_same_models_on_any_number_of_ranks(flavour, ranks, tmp_path):
    size = ("run.nodes=9", "topology.view_size=8", "elevator.hub_count=2", "data.samples=140")
    options = sets(*SHORT, *size)
    done = healmpi_mpi(flavour, ranks, "suite", "C", *options, "-o", "C", cwd=tmp_path)
    assert done.code == 0, done.err
    alone = simulate_config(class_c(9, *SHORT)).host.result(False).digests
    with h5py.File(tmp_path / "C/heal-s1.h5") as file:
        assert file["models/sha256"].asstr()[:].tolist() == alone


@pytest.mark.mpi
@pytest.mark.only_in_all
@pytest.mark.timeout(900)
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_class_c_with_a_small_model_is_valid_on_64_ranks(flavour, tmp_path):
    # Forked ranks share the pages of torch, which the estimate counts for each of them.
    small = sets("model.hidden=[16]", "limits.check_memory=false")
    done = healmpi_mpi(flavour, 64, "suite", "C", *small, "-o", "C", cwd=tmp_path, timeout_s=880)
    assert done.code == 0 and "\nVALID\n" in done.out, done.err
    assert "FOM healing_cycles 1 cycle" in done.out
    alone = simulate_config(class_c(64, "model.hidden=[16]")).host.result(False).digests
    with h5py.File(tmp_path / "C/heal-s1.h5") as file:
        assert file["summary/busiest_link_models"][()] == pytest.approx(7 + 2 * 7 / 8, rel=0.01)
        assert file["models/sha256"].asstr()[:].tolist() == alone


# The benchmarks for sizes that no machine has.


def test_the_cycle_that_simgrid_replays_is_that_of_a_run():
    def messages(rows):
        first = min(row.tick for row in rows)
        return Counter(
            (row.tick - first, row.kind, row.source, row.target, row.members) for row in rows
        )

    (recorded,) = pattern_record.repeat(class_c(27, *SHORT), Ranks())
    of_cycle = pattern.merged([[row for row in recorded if row.cycle == 3]])
    assert messages(timed_cycle(27, 4)) == messages(of_cycle)


@pytest.mark.mpi
def test_the_rank_among_stand_ins_gets_the_models_of_a_real_job(tmp_path):
    script = ROOT / "jobs/benchmarks/class_c_share.py"
    done = run_command([python(), script, "40", "--set", "model.hidden=[64]"], tmp_path)
    assert done.code == 0, done.err
    rows = [line.split("|")[1:-1] for line in done.out.splitlines()[2:]]
    # Seven clients, and twice four fifths of a model from the other four hubs.
    assert [float(row[-1]) for row in rows] == [8.6, 8.6, 1.0]
