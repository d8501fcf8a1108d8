"""Faults that come from a trace of failures and repairs, or from the generator of bursts."""

import gzip
import itertools
import json
import math
from collections import Counter

import numpy as np
import pytest
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, simulate

from healmpi import streams
from healmpi.algorithms.ask_for_model import HANDOVER
from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.faults import trace_files
from healmpi.faults.outages import generated
from healmpi.faults.plan import FaultEvent, Plan, Surroundings, wording
from healmpi.runs import idle_tables
from healmpi.settings import UsageError

SMALL = ("data.dataset=spambase", "run.nodes=8", "run.algorithm=gossip", "run.cycles=12")
TABLE = "node,start,end\n1,10,30\n1,20,40\n3,50,\n2,60,61\n2,70,110\n"
OUTAGES = ((10, 40, "1"), (50, math.inf, "3"), (60, 61, "2"), (70, 110, "2"))


def as_json(*events) -> str:
    return json.dumps(
        [
            {"node_id": node, "event_time": time, "event_type": f"fault_{what}", "fault_type": {}}
            for node, time, what in events
        ],
        indent=4,
    )


EVENTS = as_json(
    *(("1", 10, "start"), ("1", 20, "start"), ("1", 30, "end"), ("1", 40, "end")),
    *(("3", 50, "start"), ("2", 61, "end"), ("2", 60, "start"), (2, 70, "start"), (2, 110, "end")),
)


@pytest.fixture
def saved(tmp_path):
    numbers = itertools.count()

    def save(content: str | bytes):
        path = tmp_path / f"trace{next(numbers)}"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    return save


def crashes(cycles: int, nodes: int = 8, seed: int = 1, cycle_s: float = 0.0, **entry):
    """Return cycle, node and cycles until the restart for each crash of an entry."""
    plan = Plan([FaultEvent(**entry)], seed, cycle_s=cycle_s, nodes=nodes)
    return [
        (cycle, *victims, event.restart_after)
        for cycle in range(-1, cycles + 1)
        for event, victims in plan.due(cycle, Surroundings(range(nodes)))
    ]


# Files.


@pytest.mark.parametrize(
    "content",
    [
        TABLE,
        EVENTS,
        EVENTS.encode("utf-16"),
        gzip.compress(EVENTS.encode()),
        "node,start,duration\n1,10,20\n1,20,20\n3,50,\n2,60,1\n2,70,40\n",
        "\ufeffOutages\r\n\r\nEnd (h);Why;Host;Start (h)\r\n110;x;2;70,0\r\n40;;1,0;10\r\n"
        "n/a;;3;50\r\n;;;\r\n61;;02;60\r\n",
        "node\tfrom\tto\n1\t10 h\t40 h\n3\t50 h\tnever\n# repaired\n2\t60 h\t61 h\n2\t70 h\t110 h\n",
        "node_id,event_time,event_type\n"
        + "".join(",".join(map(str, [*one.values()][:3])) + "\n" for one in json.loads(EVENTS)),
    ],
    ids=range(8),
)
def test_all_forms_of_a_trace_give_the_same_outages(saved, content):
    assert trace_files.read(saved(content)).outages == OUTAGES


def test_dates_become_days_since_the_first_fault(saved):
    path = saved("node,start,end\nb,2024-03-01T06:00,2024-03-02\na,2024-02-28 12:00,\n")
    assert trace_files.read(path).outages == ((0, math.inf, "a"), (1.75, 2.5, "b"))


def test_a_repair_without_a_fault_ends_one_that_began_before_the_trace(saved):
    path = saved(as_json(("a", 2, "start"), ("b", 5, "end")))
    assert trace_files.read(path).outages == ((-math.inf, 5, "b"), (2, math.inf, "a"))


@pytest.mark.parametrize(
    ("content", "sentence"),
    [
        ("", "it contains no fault"),
        ("1,2,3\n", "it needs a first line that names the columns node, start, and end"),
        ("node,start,end\n1,5,3\n", "line 2: the end '3' is before the start '5'"),
        ("node,start,end\n1,01/02/2024,\n", "line 2: '01/02/2024' is not a time"),
        ("node,start,end\n1,inf,\n", "line 2: 'inf' is not a time"),
        ("node,start,end\n1,2 min,3 h\n", "line 2: '3 h' has another unit"),
        ("node,start,end\n1,2,3\n1,4,5\n1,7,5,9\n", "line 4 has 4 columns, not 3"),
        ("node,start,end\n1,2,3\nTotal,2,3\n", "line 3: 'Total' is not the name of a machine"),
        ("node,start,end\n1,2,3\n#REF!,2,3\n", "line 3: '#REF!' is not the name of a machine"),
        ("node;start;end\n1;1.234;2.345\n", "can mean 1234 or 1.234"),
        (EVENTS[:-9], "it is not valid JSON"),
        ("[" * 100_000, "nested more than 100 levels deep"),
        ('{"events": []}', "expected a list of events"),
        ('[{"node_id": "a"}]', "event 1 needs a text or number as its event_time"),
        (as_json(("a", 1, "begin")), "event 1: event_type is 'fault_begin'"),
        (gzip.compress(TABLE.encode())[:-9], "it cannot be read"),
        (b"PK\x03\x04", "it cannot be read (File is not a zip file)"),
        ("0,add,a\n1,add,a\n", "line 2: 'a' is added while it runs"),
        ("0,add,a\n1,remove,b\n", "line 2: 'b' is removed while it does not run"),
        ("0,ad,a\n1,add,b\n", "line 1: the action is 'ad', not add or remove"),
        ("5,add,a\n1,add,b\n", "line 2 is earlier than the one before it"),
        ("0,add,a\n0,add,b\n", "it contains no fault"),
    ],
    ids=range(22),
)
def test_a_bad_file_is_refused_before_the_run(saved, tmp_path, capsys, content, sentence):
    plan = f"faults.plan=[{{kind='trace', file='{saved(content)}', last_cycle=9}}]"
    out = tmp_path / "out" / "a.h5"
    assert dispatch.main(["run", "--set", plan, "-o", str(out), "--world", "local"]) == 2
    said = " ".join(capsys.readouterr().err.split())
    assert "faults.plan.file" in said and sentence in said
    assert not out.parent.exists()


def test_a_huge_file_is_refused(saved):
    with pytest.raises(ValueError, match="more than 200000 rows"):
        trace_files.read(saved("1,2,3\n" * 200_001))
    with (path := saved(TABLE)).open("ab") as file:
        file.truncate(2**33)
    with pytest.raises(ValueError, match="more than 64 MB"):
        trace_files.read(path)


@pytest.mark.parametrize(
    ("entry", "sentence"),
    [
        ("kind='trace', file='FILE'", "say when the trace ends"),
        ("kind='trace', file='FILE.no', last_cycle=9", "there is no such file"),
        ("kind='trace', file='FILE', last_cycle=9, window=[5]", "expected two times"),
        ("kind='trace', file='FILE', last_cycle=9, window=[0, 9]", "lasts from 10 to 110"),
        ("kind='trace', file='FILE', last_cycle=9, machines=2", "at least the 3 machines"),
        ("kind='trace', file='FILE', until_s=9", "lockstep does not simulate time"),
        ("kind='bursts', mtbf_cycles=2, hubs='one'", "chooses its own victims"),
        ("kind='bursts'", "exactly one of mtbf_s and mtbf_cycles"),
        ("kind='bursts', mtbf_cycles=1e-9", "at least 0.001"),
        ("kind='bursts', mtbf_s=2", "lockstep does not simulate time"),
    ],
)
def test_an_entry_that_makes_no_sense_is_refused(saved, entry, sentence):
    plan = f"faults.plan=[{{{entry.replace('FILE', str(saved(TABLE)))}}}]"
    with pytest.raises(UsageError, match=sentence):
        idle_tables.check(Config.load(None, [*SMALL, plan]).resolve(1))


def test_the_contents_of_a_trace_belong_to_the_identity_of_a_run(saved):
    path = saved(TABLE)
    options = [*SMALL, f"faults.plan=[{{kind='trace', file='{path}', last_cycle=9}}]"]
    before = Config.load(None, options).resolve(1).identity()
    assert Config.load(None, options).resolve(1).identity().difference(before) == ""
    path.write_text(TABLE + "4,1,2\n")
    found = Config.load(None, options).resolve(1).identity().difference(before)
    assert found == f"the trace in faults.plan, {path}, has changed since the run started"


# From the trace to the run.


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ({"last_cycle": 11}, [(1, 1, 3), (5, 3, 0), (6, 2, 1), (7, 2, 4)]),
        ({"cycle": 3, "last_cycle": 11, "window": [25, 65]}, [(3, 1, 3), (8, 3, 0), (10, 2, 1)]),
        ({"window": [0, 100], "until_s": 50}, [(2, 1, 3), (6, 3, 0), (7, 2, 1), (8, 2, 4)]),
        ({"at_s": 10, "until_s": 20}, [(3, 1, 1), (4, 2, 1), (4, 3, 0)]),
    ],
)
def test_the_window_is_stretched_over_the_cycles_or_seconds_of_the_entry(saved, entry, expected):
    assert crashes(20, cycle_s=5, kind="trace", file=str(saved(TABLE)), **entry) == expected


def test_nodes_are_a_random_sample_of_the_machines(saved):
    rows = "".join(f"m{number},{number},\n" for number in range(20))
    entry = {"kind": "trace", "file": str(saved(f"node,start,end\n{rows}")), "last_cycle": 20}
    few, other = crashes(20, 8, **entry), crashes(20, 8, seed=2, **entry)
    assert sorted(node for _, node, _ in few) == [*range(8)] and few != other
    many = crashes(20, 50, **entry)
    assert sorted(node for _, node, _ in many) == [*range(50)]
    nodes_of_machines = Counter(cycle for cycle, _, _ in many)
    assert sorted(nodes_of_machines.values()) == [2] * 10 + [3] * 10
    # Hypergeometric: 8 of 80 machines, of which 20 fail. The mean is 2, its deviation here 0.08.
    counts = [len(crashes(20, 8, seed, machines=80, **entry)) for seed in range(200)]
    assert np.mean(counts) == pytest.approx(2, abs=0.3)


def test_the_wording_is_short_whatever_the_trace():
    entry = FaultEvent(kind="trace", file="data/gpus.json", window=[100, 130], until_s=600)
    assert wording(entry) == "trace 0-600 s (gpus.json 100 to 130)"
    assert wording(FaultEvent(kind="bursts", mtbf_s=9)) == "bursts from 0 s (every 9 s on average)"
    entry = FaultEvent(kind="bursts", mtbf_cycles=2, repair_ratio=0)
    assert wording(entry) == "bursts 1-end (every 2 cycles on average, repair_ratio 0)"


@pytest.mark.parametrize(
    ("length", "clock"),
    [("last_cycle=11", ()), ("until_s=20", ("clock.kind=virtual", "clock.period_s=2"))],
)
def test_nodes_are_down_when_their_machines_are(saved, length, clock):
    run = simulate(
        *SMALL, *clock, f"faults.plan=[{{kind='trace', file='{saved(TABLE)}', {length}}}]"
    )
    down = {
        node: (1 + np.flatnonzero(alive == 0)).tolist()
        for node, alive in enumerate(run.column("alive").T)
    }
    assert {node: cycles for node, cycles in down.items() if cycles} == {
        1: [1, 2, 3], 2: [6, 7, 8, 9, 10], 3: [*range(5, 13)]
    }  # fmt: skip


def test_a_resumed_run_has_the_same_bits(saved):
    trace = f"{{kind='trace', file='{saved(TABLE)}', last_cycle=11}}"
    options = [
        *SMALL,
        f"faults.plan=[{trace}, {{kind='bursts', mtbf_cycles=2, restart_from='ask'}}]",
    ]
    np.testing.assert_equal(bits(options, stops=[2, 7]), bits(options))


@pytest.mark.mpi
def test_three_ranks_give_the_same_bits(saved, tmp_path):
    plan = "faults.plan=[{{kind='trace', file='{}', machines=9, {}}}, {{kind='bursts', {}}}]"
    heal, path = [*SMALL, "run.algorithm=heal", "elevator.hub_count=2"], saved(TABLE)
    timed = "clock.kind=virtual", "network.profile=lan", "clock.period_s=2"
    runs = [
        [*heal, plan.format(path, "last_cycle=11", "mtbf_cycles=2")],
        [*heal, plan.format(path, "last_cycle=11", "mtbf_cycles=2").replace("=9", "=4")],  # repeats
        [*heal, *timed, plan.format(path, "until_s=20", "mtbf_s=4, restart_from='ask'")],
    ]
    for run, found in zip(runs, bits_on_ranks("openmpi", 3, runs, tmp_path), strict=True):
        assert b"restart" in found["faults"].tobytes()
        assert_same(bits(run), found, str(run))


# Spot machines.

SPOT = "0,add,a\n0,add,b\n5,add,c\n7,remove,c\n8,remove,a\n9,add,d\n12,remove,b\n12,add,e\n"


@pytest.mark.parametrize("text", [SPOT, "Time;Action;Name\r\n" + SPOT.replace(",", "; ").upper()])
def test_an_arriving_machine_takes_the_lowest_free_place(saved, text):
    assert trace_files.read(saved(text)).outages == (
        (0, 5, "place 2"),
        (7, math.inf, "place 2"),
        (8, 9, "place 0"),
        (12, 12, "place 1"),
    )


@pytest.mark.parametrize("period_s", [1, 2])
def test_as_many_nodes_live_as_machines_of_the_included_trace(period_s):
    # The file has 32 machines after 25 minutes, loses four after 34, and gets four after 43.
    entry = "kind='trace', file='bamboo-p3', window=[1.8e6, 2.7e6], until_s=30, restart_from='ask'"
    clock = "clock.kind=virtual", f"clock.period_s={period_s}", "run.seconds=28"
    run = simulate(*SMALL, *clock, "run.nodes=32", f"faults.plan=[{{{entry}}}]")
    each_second = run.column("alive").sum(axis=1).repeat(period_s)
    assert each_second.tolist() == [32] * 8 + [28] * 18 + [32] * 2
    assert run.of_kinds("messages_in", HANDOVER).sum() >= 4


def test_a_file_with_the_name_of_an_included_trace_is_read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bamboo-p3").write_text(TABLE)
    assert crashes(5, kind="trace", file="bamboo-p3", last_cycle=11) == [(1, 1, 3), (5, 3, 0)]


# Bursts.


def sample(count: int, nodes: int = 10_000, **entry) -> np.ndarray:
    """Return starts, ends and nodes of the first outages."""
    found = generated(FaultEvent(kind="bursts", **entry), nodes, streams.picker(1, "test"))
    return np.array([*itertools.islice(found, count)]).T


@pytest.mark.parametrize(("share", "shape"), [(0.125, 0.65), (0.5, 2.0), (0.0, 1.0)])
def test_times_between_faults_follow_the_formula(share, shape):
    gaps = np.diff(sample(40_000, mtbf_s=7, burst_share=share, gap_shape=shape)[0])
    scale = 7 / (1 - share) / math.gamma(1 + 1 / shape)
    for time in (0, 0.01, 1, 7, 30):
        expected = 1 - (1 - share) * math.exp(-((time / scale) ** shape))
        assert np.mean(gaps <= time) == pytest.approx(expected, abs=0.01)
    assert gaps.mean() == pytest.approx(7, rel=0.03)


def test_the_defaults_give_the_figures_of_the_trace_of_infinitehbd():
    starts, ends, _ = sample(40_000, mtbf_s=14.2 * 3600)
    assert np.mean(np.diff(starts) <= 60) == pytest.approx(0.136, abs=0.01)
    hours = np.percentile(ends - starts, [10, 50, 90]) / 3600
    assert hours == pytest.approx([0.23, 20.4, 324], rel=0.15)


def test_a_node_that_is_down_does_not_fail_again():
    starts, ends, nodes = sample(2000, nodes=3, mtbf_s=1)
    for node in range(3):
        assert (starts[nodes == node][1:] >= ends[nodes == node][:-1]).all()
    assert sorted(sample(2000, nodes=3, mtbf_s=1, repair_ratio=0)[2]) == [0, 1, 2]


def test_bursts_are_the_same_for_all_periods_and_depend_on_the_seed():
    entry = {"kind": "bursts", "mtbf_s": 10, "at_s": 20, "until_s": 200}
    short, long = (crashes(int(300 / one), 1000, cycle_s=one, **entry) for one in (0.5, 4))
    moments = [
        {node: (cycle - 1) * one for cycle, node, _ in found}
        for one, found in ((0.5, short), (4, long))
    ]
    assert len(short) > 5 and moments[0].keys() == moments[1].keys()
    assert all(
        20 <= time <= 200 and abs(time - moments[1][node]) <= 2.25
        for node, time in moments[0].items()
    )
    assert long != crashes(75, 1000, seed=2, cycle_s=4, **entry)
    assert long == crashes(75, 1000, kind="bursts", mtbf_cycles=2.5, cycle=6, last_cycle=51)
