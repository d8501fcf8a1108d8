"""Nodes are down as much as the machines of a trace, and stopped runs keep their reading."""

import dataclasses

import h5py
import numpy as np
import pytest
from support.runs import drawn
from support.runs.simulate import until

from healmpi.config.configuration import Config
from healmpi.faults import outages
from healmpi.faults.plan import FaultEvent
from healmpi.runs import idle_tables
from healmpi.settings import UsageError

RUN = *drawn.TINY, "run.algorithm=gossip", "run.nodes=8", "run.cycles=6"

# Within 100 units of time, these four machines are down for a quarter on average.
ROWS = "0,0,10\n1,10,30\n2,30,60\n3,60,100\n"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "table.csv"


def seconds_down(path, text: str, nodes: int, seed: int = 1, **fields) -> list[float]:
    """Return for how long each node is down, if a trace is stretched over 100 s."""
    path.write_text(text)
    entry = FaultEvent(kind="trace", file="x", until_s=100, **fields)
    seconds = [0.0] * nodes
    for start, end, node in outages.of_entry(entry, 0, seed, nodes, lambda _: path):
        seconds[node] += round(end - start)
    return seconds


@pytest.mark.parametrize("repeats", [1, 3, 250])
def test_nodes_are_down_as_much_as_the_machines_on_any_number_of_nodes(path, repeats):
    found = seconds_down(path, "machine,start,end\n" + ROWS, 4 * repeats)
    assert sorted(found) == sorted([10, 20, 30, 40] * repeats)


@pytest.mark.parametrize(
    ("nodes", "machines", "mean"), [(2, 0, 25), (7, 0, 25), (3, 10, 10), (15, 10, 10)]
)
def test_each_node_has_the_mean_of_the_machines_over_the_seeds(path, nodes, machines, mean):
    text = "host,start,end\n" + ROWS
    found = [seconds_down(path, text, nodes, seed, machines=machines) for seed in range(400)]
    # The deviation of a mean is at most 0.7.
    assert np.mean(found, axis=0) == pytest.approx([mean] * nodes, abs=2.5)


def test_numbers_in_the_column_node_are_ids_unless_machines_are_given(path):
    text = "node,start,end\n" + ROWS
    assert seconds_down(path, text, 8) == [10, 20, 30, 40, 0, 0, 0, 0]
    assert sorted(seconds_down(path, text, 8, machines=4)) == [10, 10, 20, 20, 30, 30, 40, 40]
    assert sorted(seconds_down(path, text, 8, machines=8)) == [0, 0, 0, 0, 10, 20, 30, 40]


def test_an_id_beyond_the_run_is_refused_unless_each_node_can_have_a_machine(path):
    text = "node,start,end\n1,0,10\n50,10,100\n"
    assert sorted(seconds_down(path, text, 2)) == [10, 90]
    with pytest.raises(UsageError, match=r"names the node 50, but .* only nodes 0 to 49"):
        seconds_down(path, text, 50)


def resolved(path, fields: str) -> Config:
    path.write_text("machine,start,end\n" + ROWS)
    plan = f"faults.plan=[{{kind='trace', file='{path}', {fields}}}]"
    return Config.load(None, [*RUN, plan]).resolve()


def test_a_trace_whose_first_fault_comes_after_the_run_is_refused(path):
    idle_tables.check(resolved(path, "window=[-50, 50], last_cycle=11"))  # in cycle 6
    with pytest.raises(UsageError, match="the run ends before its first fault"):
        idle_tables.check(resolved(path, "window=[-60, 40], last_cycle=11"))


def test_only_a_single_run_is_refused_if_its_seed_spares_all_nodes(path):
    config = resolved(path, "machines=1000000, last_cycle=6")
    idle_tables.check(config)
    with pytest.raises(UsageError, match=r"with run\.seed = 1, no machine of the 8 nodes fails"):
        idle_tables.check_seed(config)


TRACE = "faults.plan=[{{kind='trace', file='{}', last_cycle=6}}]"
ABSENCES = "clock.kind=simulated clock.period_s=1 compute.availability={}"


@pytest.mark.parametrize(
    ("options", "text", "expected"),
    [
        (TRACE, "machine,start,end\na,0,2\nb,3,5\n", [[0, 4], [1, 4], [3, 5], [4, 5]]),
        (TRACE, "1,0,2\n2,3,5\n", [[0, 1], [1, 1], [3, 2], [4, 2]]),
        (TRACE, "host,online_from,online_to\n1,0,2\n2,4,5\n", [[0, 1], [1, 1], [4, 2]]),
        (ABSENCES, "node,start,duration\n3,2,4\n", [[2, 3], [3, 3]]),
        (ABSENCES, "3,2,4\n5,4,5,late\n", [[2, 3], [3, 3], [4, 5]]),
        (ABSENCES, "node,from,to\n1,1700000000,1700000080\n", []),
        (ABSENCES, "", []),
    ],
    ids=range(7),
)
def test_a_run_that_began_with_unchecked_tables_resumes_with_them(path, options, text, expected):
    """`expected` has the rows and nodes that release 0.7.0 records as not alive."""
    path.write_text(text)
    given = options.format(path)
    run = [*RUN, *(given.split() if options == ABSENCES else [given])]
    out = path.with_suffix(".h5")
    with pytest.MonkeyPatch.context() as patch:
        # As if the option had had its first default: the user has not set it.
        load = Config.load
        patch.setattr(Config, "load", lambda *given: _not_given(load(*given)))
        until([*run, "faults.tables=unchecked"], out, 2)
    with h5py.File(until(run, out, None)) as file:
        assert np.argwhere(file["cycles/alive"][:] == 0).tolist() == expected


def _not_given(config: Config) -> Config:
    return dataclasses.replace(config, given=config.given - {"faults.tables"})
