"""`healmpi run --trace` writes a timeline that agrees with the results."""

import bisect
import itertools
import json
import threading
import time
from collections import Counter, defaultdict

import h5py
import numpy as np
import pytest
from support.clocks import realtime_runs
from support.launch import ROOT, finish, healmpi, healmpi_mpi, mpirun, run_command, sets
from support.runs import counted_time

from healmpi.clocks.lockstep.hub_groups import LockstepGroups
from healmpi.config.configuration import Config
from healmpi.engine.stop_conditions import Limits, Stopped
from healmpi.job.ranks import Ranks, Refused
from healmpi.results.schema import GROUP_OUTCOMES, PHASES
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.trace import alignment, timeline
from healmpi.runs.trace.request import request_of
from healmpi.settings import UsageError

SMALL = [
    "run.nodes=8", "run.cycles=5", "run.warmup_cycles=4", "elevator.hub_count=2",
    "data.dataset=spambase", "model.name=logistic", "faults.crash_cycle=3", "faults.crash_hubs=one",
]  # fmt: skip
OVERLAY = ["run.algorithm=elevator", "run.nodes=12", "run.cycles=5", "run.warmup_cycles=0"]
MAIN_JOB = [
    "run", ROOT / "jobs/main.toml", "-o", "x.h5", "--trace", "t.json",
    *sets("run.cycles=7", "faults.crash_cycle=3", "learner.local_steps=5", "evaluation.every=7"),
]  # fmt: skip
CLOCKS = {
    "lockstep": [],
    "simulated": ["clock.kind=simulated", "network.profile=lan"],
    "realtime": ["clock.kind=realtime", "clock.slack_ms=10", "clock.period_s=0.1"],
}


def ns(microseconds):
    return round(1000 * microseconds)


class Trace:
    """A trace that has the structure which viewers need."""

    def __init__(self, path, has_common_clock=True):
        whole = json.loads(path.read_text())
        self.events, self.about = whole["traceEvents"], whole["otherData"]
        self.slices = defaultdict(list)  # rank -> (start, end, event), the outer ones first
        for one in self.of("X"):
            begun = ns(one["ts"])
            self.slices[one["pid"] - 1].append((begun, begun + ns(one["dur"]), one))
        for slices in self.slices.values():
            slices.sort(key=lambda one: (one[0], -one[1], one[2]["cat"] != "cycle"))
        self.seconds = self._nested()
        self.arrows = self._arrows() if has_common_clock else None
        ends = {one["id2"]["local"]: one for one in self.of("e")}
        assert all(ends.pop(one["id2"]["local"])["ts"] >= one["ts"] for one in self.of("b"))
        assert not ends

    def of(self, kind):
        return [one for one in self.events if one["ph"] == kind]

    def names(self, category):
        return {one["name"] for one in self.events if one["cat"] == category}

    def _nested(self):
        """Check that slices fill their cycles exactly. Return their seconds by rank and cycle."""
        seconds = defaultdict(Counter)
        for rank, slices in self.slices.items():
            now = limit = 0
            for begun, ended, one in slices:
                if one["cat"] == "cycle":
                    assert now == limit <= begun, one
                    now, limit, cycle = begun, ended, one["name"]
                else:
                    assert now == begun < ended <= limit, one
                    now = ended
                    seconds[rank, cycle][one["cat"]] += (ended - begun) / 1e9
            assert now == limit
        return seconds

    def _arrows(self):
        starts, ends = ({one["id"]: one for one in self.of(kind)} for kind in "sf")
        assert len(starts) == len(self.of("s")) == len(self.of("f"))
        assert starts.keys() == ends.keys()
        assert all(starts[which]["ts"] <= ends[which]["ts"] for which in starts)
        for end in (*starts.values(), *ends.values()):
            assert self.around(end)["name"] == "handle messages", end
        return [(starts[which], ends[which]) for which in starts]

    def around(self, event):
        """The innermost slice at the time of an event."""
        slices, now = self.slices[event["pid"] - 1], ns(event["ts"])
        begun, ended, found = slices[bisect.bisect_right(slices, now, key=lambda one: one[0]) - 1]
        assert begun <= now < ended, event
        return found


def run(folder, settings, cycles=None, file="t.json", out="x.h5", **options):
    """Run in this process."""
    how = Options(trace=file and request_of(str(folder / file), cycles), **options)
    run_one.run(Config.load(None, settings).resolve(), Ranks(), OutputPath(folder / out), how)
    return file and Trace(folder / file)


def left_in(folder):
    return sorted(path.name for path in folder.iterdir() if path.suffix != ".journal")


def drawn_less_stored(trace, results, ranks):
    """Phase -> its seconds in the trace less those in the results, for each rank and cycle."""
    with h5py.File(results) as file:
        seconds, cycles = file["cycles/seconds"][:], file["cycles/cycle"][:]
    # The main job gives its nodes to the ranks in turn.
    stored = np.array([seconds[:, rank::ranks].sum(axis=1) for rank in range(ranks)])
    differences = {}
    for place, phase in enumerate(PHASES):
        drawn = [
            [trace.seconds[rank, f"cycle {cycle}"][phase] for cycle in cycles]
            for rank in range(ranks)
        ]
        differences[phase] = drawn - stored[:, :, place]
    return differences


@pytest.mark.mpi
@pytest.mark.new_processes  # a forked one has imported the real clock
def test_each_phase_of_each_cycle_lasts_as_long_as_in_the_results(tmp_path):
    """The trace has its own stopwatch. On the wall clock, a rank that is preempted between reading
    the two makes them differ by any amount. So the clock of this run counts calls and returns.
    """
    most_events = {
        "train": 300,
        "messaging": 2000,
        "wait": 1000,
        "group": 1,
        "harness": 2500,
        "evaluation": 50,
    }
    program = [*mpirun("openmpi", 2), "-m", "mpi4py", counted_time.__file__]
    done = run_command([*program, *MAIN_JOB], tmp_path)
    assert done.code == 0, done.err
    trace = Trace(tmp_path / "t.json", has_common_clock=False)
    assert all(trace.names(phase) for phase in PHASES)
    for phase, seconds in drawn_less_stored(trace, tmp_path / "x.h5", 2).items():
        events = 1e9 * seconds / counted_time.NS_PER_EVENT
        assert abs(events).max() < most_events[phase], phase


@pytest.mark.mpi
def test_the_main_job_shows_its_times_its_crash_and_its_new_hub_group(tmp_path):
    done = healmpi_mpi("openmpi", 2, *MAIN_JOB, cwd=tmp_path)
    assert done.code == 0, done.err
    assert "wrote the trace t.json" in done.err
    assert left_in(tmp_path) == ["t.json", "x.h5"]
    trace = Trace(tmp_path / "t.json")
    # One stopwatch runs inside the other, so these hold wherever a rank is preempted.
    differences = drawn_less_stored(trace, tmp_path / "x.h5", 2)
    assert differences["train"].min() > -1e-6
    assert differences["evaluation"].max() < 1e-6
    assert abs(differences["group"]).max() < 1e-6
    assert all(trace.names(phase) for phase in PHASES)
    assert trace.names("group") >= {"create hub group", "average in hub group"}

    with h5py.File(tmp_path / "x.h5") as file:
        victims = set(file["faults/node"][:].tolist())
        rows = zip(*(file["groups"][name] for name in ("cycle", "epoch", "outcome")), strict=True)
        groups = {
            (*row, GROUP_OUTCOMES[one]) for *row, one in rows if GROUP_OUTCOMES[one] != "solo"
        }
        counts = file["cycles/messages_out"][:].sum(axis=(0, 1)).tolist()
        sent = Counter(dict(zip(file["cycles/kind"].asstr()[:], counts, strict=True)))
    crashes = [one for one in trace.of("i") if one["name"] == "crash"]
    assert len(victims) == 2
    assert {(node, one["pid"] - 1) for one in crashes for node in one["args"]["nodes"]} == {
        (node, node % 2) for node in victims
    }
    assert {one["args"]["cycle"] for one in crashes} == {3}
    new = [one for one in trace.of("b") if one["name"] == "new hub group"]
    shown = [one["args"] for one in trace.of("b")]
    assert {(one["cycle"], one["epoch"], one["outcome"]) for one in shown} == groups
    later = [one["args"] for one in new if one["ts"] > crashes[0]["ts"]]
    assert len(later[0]["nodes"]) == 2
    assert not victims & {*later[0]["nodes"]}
    assert (7, later[0]["epoch"], "averaged") in groups

    del sent["group_reduction"]
    assert Counter(start["name"] for start, _ in trace.arrows) == sent
    for start, end in trace.arrows:
        assert (start["pid"], end["pid"]) == (
            start["args"]["from"] % 2 + 1,
            start["args"]["to"] % 2 + 1,
        )
        assert trace.around(end)["args"]["tick"] == trace.around(start)["args"]["tick"] + 1


@pytest.mark.parametrize(
    ("clock", "time_name"),
    [("lockstep", "tick"), ("simulated", "simulated_s"), ("realtime", "run_s")],
)
def test_each_clock_is_traced_in_one_process(tmp_path, clock, time_name):
    trace = run(tmp_path, [*SMALL, *CLOCKS[clock]])
    assert trace.about["clock"] == clock
    assert trace.names("cycle") == {*(f"cycle {one}" for one in range(-3, 6)), "end of the run"}
    assert trace.arrows
    assert trace.names("fault") == {"crash"}
    times = [one["args"][time_name] for _, _, one in trace.slices[0] if one["cat"] != "cycle"]
    assert times[0] == 0 < times[-1]
    assert left_in(tmp_path) == ["t.json", "x.h5"]
    if clock == "realtime":  # where nothing is certain to happen in time
        assert trace.names("pause") == {"evaluation"}
        with h5py.File(tmp_path / "x.h5") as file:
            assert trace.names("train") or not file["cycles/trained"][:].any()
        return
    assert trace.names("train") == {"train"}
    assert "new hub group" in trace.names("hub group")
    run(tmp_path, [*SMALL, *CLOCKS[clock]], file=None, out="plain.h5")
    with h5py.File(tmp_path / "x.h5") as traced, h5py.File(tmp_path / "plain.h5") as plain:
        assert traced["config"].attrs["hash"] == plain["config"].attrs["hash"]
        for name in ("model_crc32", "accuracy", "bytes_out", "messages_in", "ticks"):
            np.testing.assert_array_equal(traced["cycles"][name], plain["cycles"][name])


def test_a_rank_that_is_preempted_in_a_group_has_that_time_in_trace_and_results(
    tmp_path, monkeypatch
):
    advance = LockstepGroups._advance

    def preempted(groups, reduction):
        time.sleep(0.005)
        advance(groups, reduction)

    monkeypatch.setattr(LockstepGroups, "_advance", preempted)
    trace = run(tmp_path, SMALL)
    with h5py.File(tmp_path / "x.h5") as file:
        stored = file["cycles/seconds"][:, :, PHASES.index("group")].sum(axis=1)
        drawn = [trace.seconds[0, f"cycle {cycle}"]["group"] for cycle in file["cycles/cycle"]]
    assert stored.max() > 0.005
    assert drawn == pytest.approx(stored, abs=1e-6)


@pytest.mark.mpi
def test_simulated_time_is_traced_under_mpi(tmp_path):
    settings = sets(*SMALL, *CLOCKS["simulated"], "learner.kind=serial")
    done = healmpi_mpi("mpich", 2, "run", *settings, "-o", "x.h5", "--trace", "t", cwd=tmp_path)
    assert done.code == 0, done.err
    trace = Trace(tmp_path / "t")
    assert {(start["pid"], end["pid"]) for start, end in trace.arrows} >= {(1, 2), (2, 1)}
    assert all(trace.names(phase) for phase in PHASES)


def test_ranks_of_hosts_are_traced(tmp_path):
    command = ["run", *sets(*OVERLAY, *CLOCKS["realtime"]), "-o", "x.h5", "--trace", "t.json"]
    for done in [finish(one, 280) for one in realtime_runs.on_loopback(command, 2, tmp_path)]:
        assert done.code in (0, 3), done.err
    trace = Trace(tmp_path / "t.json")
    assert {(start["pid"], end["pid"]) for start, end in trace.arrows} >= {(1, 2), (2, 1)}
    assert trace.about["clock_error_us"] == 0


@pytest.mark.parametrize(
    ("cycles", "expected"),
    [("2", ["cycle 2"]), ("2-3", ["cycle 2", "cycle 3"]), ("5-", ["cycle 5", "end of the run"])],
)
@pytest.mark.parametrize("clock", ["lockstep", "simulated"])
def test_only_the_chosen_cycles_are_traced(tmp_path, clock, cycles, expected):
    trace = run(tmp_path, [*OVERLAY, *CLOCKS[clock]], cycles)
    assert sorted(trace.names("cycle")) == expected
    assert "handle messages" in trace.names("messaging")
    assert bool(trace.arrows) == (clock == "simulated")  # in lockstep the overlay needs no messages


def test_the_limit_of_arrows_is_said_and_long_cycles_are_written_in_batches(
    tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr(timeline, "ARROWS_OF_RANK", 50)
    monkeypatch.setattr(timeline, "BATCH", 2)
    trace = run(tmp_path, [*OVERLAY, *CLOCKS["simulated"]])
    assert 0 < len(trace.arrows) <= 50
    (remark,) = trace.about["notes"]
    assert "lacks arrows from cycle 1 on" in remark
    assert remark in capsys.readouterr().err
    assert "cycle 5" in trace.names("cycle")


def test_a_resumed_run_continues_its_trace(tmp_path):
    with pytest.raises(Stopped):
        run(tmp_path, OVERLAY, limits=Limits(deadline=time.monotonic() - 1))
    stopped = Trace(tmp_path / "t.json")
    assert "checkpoint" in stopped.names("harness")
    assert "cycle 5" not in stopped.names("cycle")
    whole = run(tmp_path, OVERLAY, resume=True)
    assert whole.names("cycle") >= {f"cycle {one}" for one in range(1, 6)}
    assert left_in(tmp_path) == ["t.json", "x.h5"]


@pytest.mark.parametrize(
    ("file", "cycles", "why"),
    [
        ("mine", None, "exists already; --force replaces it"),
        ("no/t.json", None, "does not exist"),
        ("mine/t.json", None, "does not exist"),
        (".", None, "expected a regular file"),
        ("x.h5", None, "the run itself needs"),
        ("x.h5.parts/t.json", None, "the run itself needs"),
        pytest.param("t" * 254, None, "cannot be written", id="long"),
        ("t.json", "6-9", "which are 1 to 5"),
        ("t.json", "-3-0", "which are 1 to 5"),
    ],
)
@pytest.mark.parametrize("resume", [False, True])
def test_an_impossible_trace_is_refused_before_anything_is_written(
    tmp_path, file, cycles, why, resume
):
    (tmp_path / "mine").write_text("kept")
    with pytest.raises(Refused, match=f"--trace.*{why}"):
        run(tmp_path, OVERLAY, cycles, file, resume=resume)
    assert left_in(tmp_path) == ["mine"]
    assert (tmp_path / "mine").read_text() == "kept"


def test_force_replaces_a_trace(tmp_path):
    (tmp_path / "t.json").write_text("old")
    assert run(tmp_path, OVERLAY, force=True).slices


@pytest.mark.parametrize("cycles", ["", "x", "3-2", "1.5", "1,2", "1-2-3", "9" * 5000], ids=len)
def test_cycles_must_be_a_range(cycles):
    with pytest.raises(UsageError, match="such as 10-12"):
        request_of("t.json", cycles)


def test_the_command_refuses_cycles_without_a_trace(tmp_path):
    done = healmpi("run", "-o", "x.h5", "--trace-cycles", "3", cwd=tmp_path)
    assert (done.code, left_in(tmp_path)) == (2, [])
    assert "it needs --trace FILE" in done.err


def test_clocks_that_differ_are_aligned_within_the_stated_error():
    ahead, barrier, values, found = [0, 0, 7 * 10**12], threading.Barrier(3, timeout=60), {}, {}

    def align(rank):
        rounds = itertools.count()

        def allgather(value):
            shared = values.setdefault(next(rounds), {})
            shared[rank] = value
            barrier.wait()
            return [shared[one] for one in range(3)]

        found[rank] = alignment.aligned(
            allgather, rank, 100 + rank, lambda: time.perf_counter_ns() + ahead[rank]
        )

    threads = [threading.Thread(target=align, args=[rank]) for rank in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert found[0][1:] == found[1][1:] == (100, 0)
    assert abs(found[2].offset_ns - 100 + ahead[2]) <= found[2].error_ns + 1 < 10**9


def test_the_drift_of_a_clock_is_spread_over_the_run():
    at = alignment.converter(alignment.Anchor(1000, 50, 0), alignment.Anchor(3000, 70, 0), 1050)
    assert [at(1000), at(2000), at(3000)] == [0, 1010, 2020]
