"""Runs in real time never hang, survive killed ranks, and can be reproduced from their journals."""

import os
import signal
import time
from types import SimpleNamespace

import h5py
import numpy as np
import pytest
from support.clocks import realtime_runs
from support.launch import (
    finish,
    healmpi,
    mpirun,
    python,
    rank_processes,
    run_many,
    sets,
    start,
    start_forked,
)
from support.runs.simulate import execute, until

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.realtime import incidents, journal
from healmpi.clocks.realtime.clock import Lateness, RealTimeClock, WallClock
from healmpi.clocks.realtime.incidents import Observations
from healmpi.clocks.realtime.journal import Code, Journal, entries
from healmpi.clocks.realtime.round_trips import RoundTrips, Trip
from healmpi.config.configuration import Config
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.stop_conditions import Stopper
from healmpi.finished_runs.replay_run import replay
from healmpi.job.ranks import Ranks
from healmpi.learning.learners.learner import TrainJob, run_to_end
from healmpi.messages import Message
from healmpi.node import NEVER, EnterGroup, GroupAbandoned, GroupAveraged
from healmpi.node.pace import Pace
from healmpi.results.folder import PartsFolder
from healmpi.runs.preparation import prepare
from healmpi.transport.hub_groups import GuardedAverage
from healmpi.transport.realtime_groups import RealTimeGroups

SHORT = [
    "clock.kind=realtime",
    "clock.slack_ms=10",
    "clock.period_s=0.2",
    "run.nodes=8",
    *realtime_runs.drawn.TINY,
]


def test_random_runs_end_and_can_be_replayed(tmp_path):
    """Any algorithm, network and faults."""
    numbers = range(7)
    assert {
        number: realtime_runs.complaints(
            execute(realtime_runs.job(number), tmp_path / f"{number}.h5")
        )
        for number in numbers
    } == {number: [] for number in numbers}


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 2), ("mpich", 4)])
def test_random_runs_end_and_can_be_replayed_on_several_ranks(flavour, ranks, tmp_path):
    numbers = range(100 * ranks, 100 * ranks + 4)
    run_many(flavour, ranks, [realtime_runs.job(number, ranks) for number in numbers], tmp_path)
    assert {
        number: realtime_runs.complaints(tmp_path / f"{place}.h5")
        for place, number in enumerate(numbers)
    } == {one: [] for one in numbers}


@pytest.mark.mpi
def test_large_models_are_sent_as_separate_messages(tmp_path):
    """LeNet5 has large models, and ranks train for a while between two polls."""
    more = [
        "data.dataset=mnist10k",
        "model.name=lenet5",
        "learner.local_steps=2",
        "clock.period_s=1",
        "clock.slack_ms=50",
        "run.cycles=2",
    ]
    run_many("openmpi", 2, [[*SHORT, *more], [*SHORT, *more, "results.wire_checks=true"]], tmp_path)
    assert [realtime_runs.complaints(tmp_path / f"{place}.h5") for place in range(2)] == [[], []]


@pytest.mark.parametrize(
    ("slack", "code", "verdict"),
    [([], 0, "VALID"), (["clock.slack_ms=0.001"], 3, "INVALID: rank 0 was too busy to measure")],
    ids=["a minute may be missed", "a microsecond may not"],
)
def test_a_run_is_valid_unless_it_misses_its_deadlines(slack, code, verdict, tmp_path):
    ring = [*realtime_runs.drawn.TINY, "run.algorithm=ring", "run.nodes=4", "run.cycles=4"]
    done = healmpi("run", *sets(*ring, *realtime_runs.PATIENT, *slack), "-o", "x.h5", cwd=tmp_path)
    assert done.code == code and f"\n{verdict}" in done.out, done
    assert realtime_runs.complaints(tmp_path / "x.h5") == []
    with h5py.File(tmp_path / "x.h5") as file:
        late = [file[f"ranks/late_{name}_us"][0] for name in ("p50", "p99", "most")]
        assert 0 < late[0] <= late[1] <= late[2] < 1e6 * file["ranks/wall_s"][0]


# Killed ranks.


@pytest.mark.mpi
@pytest.mark.parametrize("number", [1, 6])
def test_survivors_finish_when_ranks_are_killed(number, tmp_path):
    """Any ranks can be killed at any point, including rank 0."""
    assert realtime_runs.run_killed(number, tmp_path, ranks=4) == []


@pytest.mark.mpi
def test_a_run_continues_if_a_rank_is_killed_from_outside(tmp_path):
    """One rank is killed from outside, without a fault plan. Another one stops for a while and is
    only late.
    """
    launcher, *rest = mpirun("openmpi", 4)
    settings = sets(*SHORT, "run.cycles=30", "run.nodes=4", "results.flush_every=1")
    process = start_forked(
        [
            launcher,
            "--with-ft",
            "ulfm",
            *rest,
            "-m",
            "mpi4py",
            "-m",
            "healmpi",
            "run",
            *settings,
            "-o",
            "x.h5",
        ],
        tmp_path,
    )
    try:
        realtime_runs.wait_for_cycle(tmp_path / "x.h5", 4, rank=3)
        ranks = rank_processes(process, tmp_path)
        os.kill(ranks[1], signal.SIGSTOP)
        os.kill(ranks[2], signal.SIGKILL)
        time.sleep(2)
        os.kill(ranks[1], signal.SIGCONT)
    finally:
        done = finish(process, 280)
    assert done.code in (0, 3), done.err
    assert realtime_runs.complaints(tmp_path / "x.h5") == []
    assert " died in cycle " in done.out and "crash of 1 node (rank died)" in done.out


def test_real_crashes_require_real_time_and_mpi_with_fault_tolerance(tmp_path):
    done = healmpi(
        "run",
        *sets(*SHORT, "faults.real=true", "faults.crash_fraction=0.2"),
        "-o",
        "x.h5",
        cwd=tmp_path,
    )
    assert done.code == 2 and "mpirun --with-ft ulfm" in " ".join(done.err.split())
    done = healmpi(
        "run", *sets("faults.real=true", "faults.crash_fraction=0.2"), "-o", "x.h5", cwd=tmp_path
    )
    assert done.code == 2 and "false unless clock.kind is 'realtime'" in " ".join(done.err.split())


# Interruptions and the journal.


NEWSCAST_FIRST = """
import sys
import healmpi.overlay.newscast
from healmpi.cli.dispatch import main
sys.exit(main())
"""
"""Imports modules in another order than `healmpi` does, so that message kinds have other numbers."""


def test_a_single_rank_stops_at_once_even_if_it_is_far_behind(tmp_path, monkeypatch):
    decide = Stopper.decide

    def decide_late(stopper, cycle, leads):
        time.sleep(0.2)
        return decide(stopper, cycle, leads)

    monkeypatch.setattr(Stopper, "decide", decide_late)
    out = until([*SHORT, "clock.period_s=0.05", "run.cycles=3"], tmp_path / "x.h5", 1)
    assert checkpoint.find(PartsFolder(out)).cycle == 1


def test_a_run_that_another_program_resumes_can_be_replayed(tmp_path):
    command = ["run", *sets(*SHORT, "run.cycles=20"), "-o", "x.h5"]
    (tmp_path / "x.h5.stop").touch()
    process = start([python(), "-c", NEWSCAST_FIRST, *command], tmp_path)
    assert finish(process, 280).code == 75
    (tmp_path / "x.h5.stop").unlink()
    done = healmpi(*command, "--resume", cwd=tmp_path)
    assert done.code in (0, 3), done.err
    assert realtime_runs.complaints(tmp_path / "x.h5") == []
    assert len(replay(tmp_path / "x.h5").text.splitlines()) == 2


def test_a_new_run_does_not_delete_the_journal_of_a_results_file_that_was_moved(tmp_path):
    command = ["run", *sets(*SHORT, "run.cycles=2"), "-o", "x.h5"]
    assert healmpi(*command, cwd=tmp_path).code in (0, 3)
    (tmp_path / "x.h5").rename(tmp_path / "kept.h5")
    done = healmpi(*command, cwd=tmp_path)
    assert done.code == 2 and "x.h5.journal belongs to a results file that was moved" in done.err
    (tmp_path / "x.h5.journal").rename(tmp_path / "kept.h5.journal")
    assert healmpi(*command, cwd=tmp_path).code in (0, 3)
    assert len(replay(tmp_path / "kept.h5").text.splitlines()) == 2


def test_runs_that_cannot_be_replayed_are_rejected_with_a_message(tmp_path):
    execute([*realtime_runs.drawn.TINY, "run.cycles=2"], tmp_path / "x.h5")
    done = healmpi("replay", "x.h5", cwd=tmp_path)
    assert done.code == 2 and "clock.kind = 'realtime'" in done.err and "Traceback" not in done.err


def test_a_journal_records_received_events_up_to_its_maximum_size(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "CHUNK", 512)
    one = Journal(tmp_path / "j", 3 * 8 * 512)
    for tick in range(1000):
        one.put(Code.RECEIVED, 7, tick, range(tick % 10))
    one.close()
    found = list(entries(tmp_path / "j"))
    assert one.full and 100 < len(found) < 1000
    assert found == [(Code.RECEIVED, 7, tick, list(range(tick % 10))) for tick in range(len(found))]


# Group averages.


def test_percentiles_of_lateness_are_accurate_to_ten_percent():
    late, drawn = Lateness(), np.random.default_rng(1).exponential(3000, 5000).astype(int)
    for ticks in drawn.tolist():
        late.add(ticks)
    for share in (0.5, 0.99):
        assert late.percentile(share) == pytest.approx(np.quantile(drawn, share), rel=0.1)
    assert late.most == drawn.max() and Lateness().percentile(0.99) == 0


def gathering(rank: int, sent: list) -> RealTimeGroups:
    """Return the group averages of a rank. Each of two ranks hosts the even or the odd nodes."""
    return RealTimeGroups(
        rank,
        lambda node: node % 2,
        GuardedAverage(Mean()),
        lambda group: 5,
        100,
        lambda *message: sent.append(message),
    )


def test_all_ranks_of_a_group_compute_the_same_average():
    posts = [[], []]
    here, there = (gathering(rank, post) for rank, post in enumerate(posts))
    vectors = np.random.default_rng(2).random((3, 7), np.float32)
    for node, tick, one in ((0, 10, here), (1, 20, there), (2, 30, here)):
        one.enter(node, EnterGroup(9, (0, 1, 2), (1, 1, 1), vectors[node], False), tick)
    assert here.earliest() == 110 and here.outcomes(50) == []
    for one, post in ((there, posts[0]), (here, posts[1])):
        for _, _, message in post:
            one.receive(message)
    assert here.earliest() == there.earliest() == 35
    found = [event for one in (here, there) for _, event in one.outcomes(35)]
    assert (
        all(
            isinstance(event, GroupAveraged) and (event.vector == found[0].vector).all()
            for event in found
        )
        and len(found) == 3
    )
    assert here.earliest() == NEVER


def test_a_group_does_not_wait_for_ever_for_a_missing_member():
    one = gathering(0, [])
    one.enter(0, EnterGroup(9, (0, 1), (1, 1), np.ones(3, np.float32), False), 10)
    assert one.outcomes(110) == [(0, GroupAbandoned(110, 9))]
    # Messages that arrive now belong to no group and are discarded.
    one.receive(Message(255, 1, 0, 0, 111, np.ones(3, np.float32), 9))
    one.end_cycle(1000)
    assert one.outcomes(1000) == [] and one.earliest() == NEVER


@pytest.mark.parametrize("kind", ["serial", "batched"])
def test_training_in_pieces_gives_the_same_bits(kind):
    """Other events may happen between the pieces of a training."""
    overrides = ["data.dataset=synthetic", "model.name=mlp", f"learner.kind={kind}", "run.nodes=3"]
    one, other = (
        prepare(Config.load(None, overrides).resolve(), Ranks()).learner for _ in range(2)
    )
    jobs = [TrainJob(node, 0, cycle, one.initial(node)) for cycle in (1, 2) for node in range(3)]
    for some in (jobs[:3], jobs[3:]):
        paused = run_to_end(other.in_steps(some))
        assert all(
            (a.model == b.model).all() and a.loss == b.loss
            for a, b in zip(one.train(some), paused, strict=True)
        )


# The real network.


def test_the_pace_slows_down_with_the_network_until_the_overlay_step_fills_the_period():
    pace = Pace(100, 200, 300, 400, lag=500, asynchronous=True, start_lag=400)
    options = {"round_trip": 40, "overlay_ticks": 4, "round_time": lambda pace: pace.gather}
    clock = RealTimeClock(pace, 2001, [0], **options)
    assert clock.pace_for(0) == clock.pace_for(60) == pace
    assert clock.pace_for(440) == Pace(
        400, 500, 600, 700, lag=800, asynchronous=True, start_lag=1600
    )
    assert clock.pace_for(10**6).hop == 500


def test_a_drifting_clock_is_corrected_but_a_delayed_ping_changes_nothing():
    trips, watch = RoundTrips(SimpleNamespace(rank=1, channel=None)), WallClock()
    trips.reference, start = Trip(0, 0, 5050, 100), watch._start_ns
    for delayed in (Trip(0, 1000, 6050, 1900), Trip(0, 1000, 6850, 1900)):  # on either way
        trips._follow_clock(watch, delayed)
    assert trips.drift_ns == 0
    trips._follow_clock(watch, Trip(0, 2000, 7080, 2100))
    assert trips.drift_ns == start - watch._start_ns == 30


def test_a_death_has_healed_with_the_first_average_that_does_without_the_dead():
    averages = [(90, frozenset({0})), (130, frozenset({0, 2})), (170, frozenset({0, 1}))]
    observed = {
        0: Observations({2: 100}, {2: 120}, {1: (50, 7)}, averages),
        1: Observations({2: 110}, {2: 140}),
    }
    assert incidents.deaths(observed, {}) == {2: (110, 140, 170)}
    assert incidents.deaths(observed, {2: 180}) == {2: (180, 180, None)}


def test_only_the_rank_that_was_cut_off_counts_as_silent():
    observed = {rank: Observations(silent={2: (80, 5)}) for rank in (0, 1, 3)}
    observed[2] = Observations(silent=dict.fromkeys((0, 1, 3), (80, 5)))
    assert [incidents.silence(observed, rank)[0] for rank in range(4)] == [0, 0, 80, 0]
