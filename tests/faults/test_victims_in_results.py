"""For each kind of fault, the results file shows that its victims lose their roles and messages."""

from types import SimpleNamespace

import h5py
import numpy as np
import pytest
from support.runs import drawn
from support.runs.simulate import execute

from healmpi.faults.boundary import POINTS
from healmpi.faults.kinds import FAULTS

NODES, CYCLES, CYCLE = 16, 20, 9
BEFORE, DURING, AFTER = CYCLE - 2, CYCLE - 1, CYCLE
"""Rows of the cycles around the fault."""

HEAL = [*drawn.TINY, f"run.nodes={NODES}", f"run.cycles={CYCLES}"]
HEAL += ["topology.view_size=8", "elevator.hub_count=2"]
HEAL += ["run.warmup_cycles=20"]  # so that all agree on the hubs before the fault

WITH_ROLES = ["heal", "heal-fast", "federated-standby"]


@pytest.fixture
def results(tmp_path):
    """Runs a fault, and returns tables [cycle, node] of its results file."""

    def run(fault, *overrides):
        plan = f"faults.plan={drawn.toml_list([{'cycle': CYCLE} | fault])}"
        with h5py.File(execute([*HEAL, plan, *overrides], tmp_path / "run.h5")) as file:
            cycles = {name: table[-CYCLES:] for name, table in file["cycles"].items()}
            return SimpleNamespace(
                is_hub=cycles["is_hub"] != 0,
                alive=cycles["alive"] != 0,
                trained=cycles["trained"] != 0,
                is_updated=cycles["staleness"] == 0,
                model=cycles["model_crc32"],
                sent=cycles["messages_out"].sum(axis=2),
                received=cycles["messages_in"].sum(axis=2),
                dropped=cycles["messages_dropped"].sum(axis=2),
            )

    return run


def assert_silent(run, is_down):
    """is_down: bool [cycle, node]. Messages to these nodes are dropped, and they do nothing."""
    for table in (run.is_hub, run.trained, run.sent, run.received):
        assert not table[is_down].any()
    assert run.dropped[is_down].any()


def test_this_file_knows_all_kinds_of_faults():
    assert set(FAULTS) == {"crash", "churn", "loss", "partition", "byzantine", "trace", "bursts"}


@pytest.mark.parametrize(
    ("algorithm", "point"),
    [*(("heal", point) for point in POINTS), *((name, "start") for name in WITH_ROLES[1:])],
)
def test_crashed_hubs_fall_silent_and_others_take_over(results, algorithm, point):
    run = results({"hubs": "all", "point": point}, f"run.algorithm={algorithm}")
    is_down = np.zeros((CYCLES, NODES), bool)
    is_down[DURING if point == "start" else AFTER :] = run.is_hub[BEFORE]
    assert_silent(run, is_down)
    assert run.is_hub[-1].any() and run.is_updated[-3:, ~is_down[-1]].any(axis=0).all()


@pytest.mark.parametrize("source", ["state", "ask"])
@pytest.mark.parametrize("algorithm", ["heal", "federated-standby"])
def test_a_hub_that_restarts_after_it_was_replaced_is_a_client(results, algorithm, source):
    fault = {"hubs": "all", "restart_after": 6, "restart_from": source}
    run = results(fault, f"run.algorithm={algorithm}")
    victims = run.is_hub[BEFORE]
    assert_silent(run, ~run.alive)
    assert run.alive[DURING + 6 :].all() and not run.is_hub[DURING:, victims].any()
    assert run.is_updated[-1].all()


@pytest.mark.parametrize("algorithm", WITH_ROLES)
def test_hubs_that_leave_in_churn_pass_no_role_on(results, algorithm):
    run = results(
        {"kind": "churn", "hubs": "all"}, "faults.churn_ids=new", f"run.algorithm={algorithm}"
    )
    victims = run.is_hub[BEFORE]
    assert victims.any() and not run.is_hub[DURING, victims].any()
    # A server's standbys have fixed ids, so its newcomer gets the messages, as a client.
    assert run.dropped[DURING, victims].all() == (algorithm != "federated-standby")
    assert not run.dropped[:, ~victims].any() and run.is_updated[-1].all()


def test_loss_takes_its_share_of_the_messages_and_with_them_averages(results):
    run = results({"kind": "loss", "last_cycle": CYCLE + 4, "fraction": 0.2})
    lossy = slice(DURING, DURING + 5)
    sent, dropped = run.sent[lossy].sum(), run.dropped[lossy].sum()
    assert abs(dropped - 0.2 * sent) < 4 * np.sqrt(0.2 * 0.8 * sent)  # a binomial distribution
    assert dropped == run.dropped.sum() == sent - run.received[lossy].sum()
    assert run.is_updated[BEFORE].all() and run.is_updated[lossy].mean() < 0.8


@pytest.mark.parametrize("algorithm", WITH_ROLES)
def test_each_side_of_a_partition_needs_hubs_and_a_model_of_its_own(results, algorithm):
    run = results({"kind": "partition", "last_cycle": CYCLES}, f"run.algorithm={algorithm}")
    assert len(set(run.model[BEFORE])) == 1 and run.dropped[DURING].any()
    for models in run.model[AFTER:]:
        assert not set(models[:8]) & set(models[8:])
    assert run.is_hub[-1, :8].any() and run.is_hub[-1, 8:].any()


def test_the_clients_of_byzantine_hubs_lose_what_these_withhold(results):
    fault = {"kind": "byzantine", "hubs": "all", "behaviour": "withhold", "last_cycle": CYCLE + 1}
    run = results(fault)
    clients = ~run.is_hub[BEFORE]
    served = run.is_updated[BEFORE : AFTER + 2, clients].sum(axis=1)
    assert served.tolist() == [14, 0, 0, 14]


def test_the_machines_of_a_trace_are_silent_while_they_are_down(results, tmp_path):
    rows = "".join(f"{node},{node // 2},{node // 2 + 3}\n" for node in range(NODES))
    (tmp_path / "trace.csv").write_text(f"node,start,end\n{rows}")
    run = results({"kind": "trace", "file": str(tmp_path / "trace.csv"), "last_cycle": CYCLE + 10})
    assert (~run.alive).sum(axis=0).tolist() == NODES * [3]
    assert_silent(run, ~run.alive)


def test_the_victims_of_bursts_are_silent_while_they_are_down(results):
    run = results({"kind": "bursts", "mtbf_cycles": 0.5})
    assert (run.is_hub[:-1] & ~run.alive[1:]).any()
    assert_silent(run, ~run.alive)
