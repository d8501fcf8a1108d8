"""Traces of failures at the edges of their formats and windows."""

import math

import pytest

from healmpi.faults import outages, trace_files
from healmpi.faults.plan import FaultEvent, Plan, Surroundings
from healmpi.settings import UsageError

HEAD = "node,start,end\n"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "trace.csv"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (HEAD + "a,1,2\na,2,9\na,3,4\nb,5,5\n", [(1, 9, "a"), (5, 5, "b")]),
        (HEAD + "a,1,NaT\nb,1,None\nc,1,inf\n", [(1, math.inf, name) for name in "abc"]),
        (HEAD + "a,1,1e18\n#note,,\n# b,1,2\n", [(1, 1e18, "a")]),
        (HEAD + "a,2024/03/01 06:00+06:00,2024/03/01 12:00Z\n", [(0, 0.5, "a")]),
        ("up,down,server\n2,1,a\n", [(1, 2, "a")]),
        ("until,begin,hostname\n2,1,a\n", [(1, 2, "a")]),
        ("start,machine,end\n1,add,2\n", [(1, 2, "add")]),
        (HEAD + "a,-1,\nb,2,3\n", [(-1, math.inf, "a"), (2, 3, "b")]),
        ("node,host,start,end\na,b,1,2\n", [(1, 2, "a")]),
        ("clientId,downFrom,downTo,session\na,1,2,7\n", [(1, 2, "a")]),
        ("Server,Failed at,Repaired at\na,1,2\n", [(1, 2, "a")]),
        ("node,start_h,downtime_min\na,1,30\n", [(1, 1.5, "a")]),
        ("node,start,end,duration\na,1,2,60\n", [(1, 2, "a")]),
        ("node,start,duration\na,2024-03-01,12 h\n", [(0, 0.5, "a")]),
        ("node,start,end,status\na,1,2,resolved\n", [(1, 2, "a")]),
        (HEAD + "gpu a,1,2\ngpu\u00a0a,2,3\n1 200,4,5\n", [(1, 3, "gpu a"), (4, 5, "1200")]),
        ("node;start;end\n1.000;0,5;2\n", [(0.5, 2, "1000")]),
        ("3,add,a\n5,add,b\n", [(3, 5, "place 1")]),
    ],
)
def test_unusual_tables_are_read(path, text, expected):
    path.write_text(text)
    assert [*trace_files.read(path).outages] == expected


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        (HEAD + "a,1,2e18\n", "'2e18' is not a time"),
        (HEAD + "a,<1,<2\n", "'<1' is not a time"),
        (HEAD + "a,2024-03-01,2024-03-02 12:00Z\n", "has another unit"),
        (HEAD + "a,1,2\nSum,1,2\n", "'Sum' is not the name of a machine"),
        ("host,server,start,end\na,b,1,2\n", "once each, but line 1 is 'host, server, start, end'"),
        ("node,from to\na,1\n", "once each"),
        ("a,1,2,3\n", "once each"),
        ("a,1\nb,2\n", "once each"),
        ("[3]", "event 1 needs a text or number as its node_id"),
    ],
)
def test_doubtful_tables_are_refused(path, text, sentence):
    path.write_text(text)
    with pytest.raises(ValueError, match=sentence):
        trace_files.read(path)


def test_a_folder_is_refused_with_the_names_of_the_included_traces(tmp_path):
    entry = FaultEvent(kind="trace", file="x", last_cycle=5)
    with pytest.raises(UsageError, match=r"it is a folder; .* an included trace: bamboo-p3"):
        outages.in_window(entry, lambda _: tmp_path)


def test_the_included_trace_loses_four_machines_between_minutes_30_and_40(tmp_path):
    entry = FaultEvent(kind="trace", file="bamboo-p3", window=(1.8e6, 2.4e6), until_s=10)
    down = outages.in_window(entry, tmp_path.joinpath).outages
    assert len(down) == 4


def test_a_window_includes_faults_at_both_ends_but_no_repair_at_its_start(path):
    path.write_text(HEAD + "a,0,10\nb,5,12\nc,10,10\nd,20,25\ne,21,22\n")
    entry = FaultEvent(kind="trace", file="x", window=(10, 20), at_s=100, until_s=200, machines=5)
    down = outages.in_window(entry, lambda _: path).outages
    assert down == [(100, 120, "b"), (100, 100, "c"), (200, 250, "d")]


def test_a_resumed_plan_skips_earlier_faults_and_gives_the_same_answer_twice(path):
    path.write_text(HEAD + "0,0,1\n1,2,4\n2,2,\n")
    entry = FaultEvent(kind="trace", file=str(path), last_cycle=5, restart_from="ask")
    plan = Plan([entry], seed=1, nodes=3)
    for _ in range(2):
        assert plan.due(3, Surroundings(range(3))) == [
            (FaultEvent(cycle=3, nodes=(1,), restart_after=2, restart_from="ask"), [1]),
            (FaultEvent(cycle=3, nodes=(2,)), [2]),
        ]


def test_a_fault_without_a_start_lasts_from_the_first_time_of_the_file(path):
    path.write_text(HEAD + "a,,5\nb,3,8\n")
    entry = FaultEvent(kind="trace", file="x", window=(0, 10), until_s=10)
    assert outages.in_window(entry, lambda _: path).outages == [(3, 5, "a"), (3, 8, "b")]
    path.write_text(HEAD + "a,,\nb,3,8\n")
    with pytest.raises(ValueError, match="line 2: the fault has neither a start nor an end"):
        trace_files.read(path)
