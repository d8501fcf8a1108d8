"""The table in `compute.availability`: what it means, and when it is refused."""

import numpy as np
import pytest
from support.runs import drawn
from support.runs.simulate import simulate

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.faults import absences, trace_files
from healmpi.runs import idle_tables
from healmpi.settings import UsageError

RUN = *drawn.TINY, "run.algorithm=gossip", "run.nodes=4", "run.cycles=10", "clock.kind=simulated"
PERIOD = "clock.period_s=30"
HEAD = "node,from,to\n"
UNIX = HEAD + "1,1700000000,1700000080\n"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "away.csv"


def check(path, text: str, *options: str) -> None:
    path.write_text(text)
    config = Config.load(None, [*RUN, f"compute.availability={path}", *options])
    idle_tables.check(config.resolve())


def absent_seconds(path, text: str) -> dict[int, list[int]]:
    """Return for each node that has any the seconds below 200 at which it is absent."""
    path.write_text(text)
    away = absences.from_table(path, nodes=4, ticks_in_s=1000)
    seconds = {node: [at for at in range(200) if node in away(1000 * at)] for node in range(4)}
    return {node: own for node, own in seconds.items() if own}


@pytest.mark.parametrize(
    "text",
    [
        HEAD + "1,30,90\n3,60,180\n",
        "node,start,duration\n1,30,60\n3,60,120\n",
        "duration,why,client_id,start\n60,x,1,30\n120,y,3,60\n",
        "node,from_ms,to_ms\n1,30000,90000\n3,60000,180000\n",
        "Node;Start (min);End (min)\n1;0,5;1,5\n3;1;3\n",
        "node,start_s,duration_min\n1,30,1\n3,60,2\n",
        HEAD + "1,0.5 min,1.5 min\n3,1 min,3 min\n",
        HEAD + "3,100,180\n1,30,90\n3.0e+00,60,120\n",
        "node_id,event_time,event_type\n1,30,fault_start\n3,60,fault_start\n1,90,fault_end\n"
        "3,180,fault_end\n",
    ],
    ids=range(9),
)
def test_absences_are_read_by_the_names_and_units_of_their_columns(path, text):
    assert absent_seconds(path, text) == {1: [*range(30, 90)], 3: [*range(60, 180)]}


def test_an_absence_without_a_start_or_end_lasts_from_the_beginning_or_for_good(path):
    found = absent_seconds(path, HEAD + "0,,3\n2,197,\n")
    assert found == {0: [0, 1, 2], 2: [197, 198, 199]}


def test_a_node_skips_the_cycles_that_begin_within_its_duration(path):
    path.write_text("node,start,duration\n2,60,90\n")
    alive = simulate(*RUN, PERIOD, f"compute.availability={path}").column("alive")
    assert np.argwhere(alive == 0).tolist() == [[2, 2], [3, 2], [4, 2]]


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "it contains no absence"),
        (HEAD, "it contains no absence"),
        (HEAD + "1,30,30\n", "it contains no absence"),
        ("1,30,90\n", "it needs a first line that names the columns"),
        ("a,b,c\n1,30,90\n", "it needs a first line that names the columns"),
        ("node,start_ticks,end_ticks\n1,30,90\n", "it needs a first line that names the columns"),
        ("node,online_from,online_to\n1,30,90\n", "'online_from', so the table may list the times"),
        ("node,up_from,up_to\n1,30,90\n", "'up_from', so the table may list the times"),
        ("node,login,logout\n1,30,90\n", "'login', so the table may list the times"),
        ("session,node,start,end\n7,1,30,90\n", "'session', so the table may list the times"),
        ("node,from,to,status\n1,0,30,offline\n1,30,90,Online\n", "line 3 has the state 'Online'"),
        ("node,start,duration_ms\n1,30,60\n", "the units are unclear"),
        ("node,from_s,to_s\n1,1 min,2 min\n", "'s' in its name, but 'min' in its cells"),
        (HEAD + "1,30 %,90 %\n", "its times have the unit '%'"),
        (HEAD + "1,90,30\n", "if it is a duration, call its column duration"),
        ("node,start,duration\n1,30,-5\n", "a duration of at least 0"),
        (HEAD + "1,2024-03-01 10:00,2024-03-01 10:01\n", "dates do not say when the run begins"),
        (UNIX, "begins at 1700000000 s, after the end of the run"),
        (HEAD + "1,30000,90000\n", "begins at 30000 s, after the end of the run"),
        (HEAD + "1,300,330\n", "begins at 300 s, after the end of the run"),
        (HEAD + "1,31,60\n2,271,900\n", "no node is absent when a cycle begins"),
        *(
            (f"{HEAD}{node},30,90\n", f"the node '{node}'; expected ids from 0 to 3")
            for node in ("4", "-1", "0.5", "inf", "true", "gpu1")
        ),
    ],
    ids=range(27),
)
def test_a_table_that_is_unclear_or_affects_nobody_is_refused(path, text, sentence):
    with pytest.raises(UsageError, match=f"compute.availability.*{sentence}"):
        check(path, text, PERIOD)


def test_the_last_cycle_counts_and_so_does_the_warm_up(path):
    check(path, HEAD + "1,270,271\n", PERIOD)
    late = HEAD + "1,330,331\n"
    check(path, late, PERIOD, "run.algorithm=heal", "run.warmup_cycles=2")
    with pytest.raises(UsageError, match="after the end of the run"):
        check(path, late, PERIOD, "run.algorithm=heal", "run.warmup_cycles=1")


def test_only_the_size_limits_a_table_of_absences(path):
    rows = "".join(f"0,{2 * at},{2 * at + 1}\n" for at in range(trace_files.MOST_ROWS + 1))
    path.write_text(HEAD + rows)
    assert absences.from_table(path, 1, 1)(2 * trace_files.MOST_ROWS) == [0]
    with path.open("ab") as file:
        file.truncate(10**12)
    with pytest.raises(UsageError, match=r"compute.availability = .* more than 64 MB"):
        absences.from_table(path, 1, 1)


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("run", HEAD + "1,5000,6000\n"),  # only the automatic period shows that this is too late
        ("suite", HEAD + "1,5000,6000\n"),
        ("suite", UNIX),
        ("suite --list", UNIX),
    ],
)
def test_no_command_runs_without_the_absences(path, tmp_path, capsys, command, text):
    path.write_text(text)
    file = tmp_path / "file.toml"
    file.write_text("" if command == "run" else "[axes]\nseed = [1]\n")
    out = tmp_path / "out" / ("a.h5" if command == "run" else "")
    options = [word for one in (*RUN, f"compute.availability={path}") for word in ("--set", one)]
    arguments = [*command.split(), str(file), *options, "-o", str(out), "--world", "local"]
    assert dispatch.main(arguments) == 2
    assert "after the end of the run" in " ".join("".join(capsys.readouterr()).split())
    assert not [*tmp_path.rglob("*.h5")]
