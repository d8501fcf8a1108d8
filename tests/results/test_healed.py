"""A run says whether its overlay has healed after the last fault, and how soon."""

import h5py
import networkx
import numpy as np
import pytest
from support.launch import healmpi_mpi, sets
from support.runs import drawn
from support.runs.simulate import execute, until

import healmpi
from healmpi.cli import dispatch
from healmpi.overlay.periodic import Periodic
from healmpi.overlay.pieces import pieces_of
from healmpi.overlay.static import Graph
from healmpi.results import info

FIGURES = ("cycles_after_faults", "healed", "cycles_to_heal", "seconds_to_heal")
HALVES = "faults.plan=[{kind='partition', cycle=5, last_cycle=12}]"
RUN = (*drawn.TINY, "run.cycles=24", "evaluation.every=0")


@pytest.fixture
def run(tmp_path):
    return lambda *options: execute([*RUN, *options], tmp_path / "run.h5")


def figures(path):
    with h5py.File(path) as file:
        return {name: file["summary"][name][()] for name in FIGURES if name in file["summary"]}


@pytest.mark.parametrize(
    ("options", "first_cycle"),
    [
        ((HALVES,), 13),
        ((HALVES, "run.warmup_cycles=3"), 13),
        (("faults.crash_hubs=all", "faults.crash_cycle=9"), 9),
        (("faults.crash_hubs=all", "faults.crash_cycle=9", "run.algorithm=elevator"), 9),
        (("faults.plan=[{cycle=4, hubs='all', restart_after=9}]",), 13),
        (("faults.plan=[{kind='loss', cycle=3, last_cycle=8, fraction=0.6}]",), 9),
        (("faults.plan=[{kind='churn', cycle=3, last_cycle=8, fraction=0.5}]",), 8),
    ],
    ids=["partition", "warm-up", "crash", "arrays", "restart", "loss", "churn"],
)
def test_the_count_ends_when_all_live_nodes_name_the_same_hubs(options, first_cycle, run):
    path = run("run.nodes=24", *options)
    with h5py.File(path) as file:
        cycles, alive = file["cycles/cycle"][:], file["cycles/alive"][:] != 0
        is_hub, views = file["cycles/is_hub"][:], file["overlay/views"][:]
    whole = [
        cycle
        for row, cycle in enumerate(cycles)
        if is_hub[row].sum() == 5
        and (np.sort(views[row, alive[row], :5]) == np.flatnonzero(is_hub[row])).all()
    ]
    healed_in = min(cycle for cycle in whole if cycle >= first_cycle)
    assert figures(path) == {
        "cycles_after_faults": 25 - first_cycle,
        "healed": 1,
        "cycles_to_heal": healed_in - first_cycle + 1,
    }


def test_in_simulated_time_the_cycles_have_their_seconds(run):
    path = run("run.nodes=8", HALVES, "clock.kind=simulated", "clock.period_s=2")
    found = figures(path)
    assert found["cycles_to_heal"] > 1
    assert found["seconds_to_heal"] == 2 * found["cycles_to_heal"]
    took = f"{found['cycles_to_heal']:.0f} cycles ({found['seconds_to_heal']:.0f} s)"
    assert info.describe(path).endswith(
        f"healed: {took} after the last fault, all live nodes agreed on their hubs"
    )


def test_an_absence_ends_when_the_node_is_back(run, tmp_path):
    table = tmp_path / "away.csv"
    table.write_text("node,from,to\n3,10,20\n")
    options = "clock.kind=simulated", "clock.period_s=2", f"compute.availability={table}"
    found = figures(run("run.algorithm=ring", "run.nodes=6", *options))
    assert found == dict(zip(FIGURES, (14, 1, 1, 2), strict=True))


@pytest.mark.parametrize(
    ("options", "state"),
    [
        (("run.nodes=8", HALVES, "topology.heals=false"), "had not agreed on their hubs"),
        (
            (
                "run.algorithm=gossip",
                "run.nodes=30",
                "topology.view_size=5",
                HALVES,
                "topology.heals=false",
            ),
            "were in pieces",
        ),
        (("run.algorithm=ring", "faults.plan=[{cycle=13, nodes=[1, 5]}]"), "were in pieces"),
        (("run.algorithm=fedavg", "faults.plan=[{cycle=13, hubs='all'}]"), "were in pieces"),
    ],
    ids=["elevator", "newscast", "ring", "server"],
)
def test_a_run_that_stays_split_says_so(options, state, tmp_path, capsys):
    path = tmp_path / "run.h5"
    assert dispatch.main(["run", *sets(*RUN, *options), "-o", str(path)]) == 0
    assert figures(path) == {"cycles_after_faults": 12, "healed": 0}
    sentence = f"NOT HEALED: 12 cycles after the last fault, the live nodes {state}"
    assert sentence in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(
    ("algorithm", "cycles"),
    [("ring", 1), ("gaia", 1), ("one-peer", 1), ("base-k", 3), ("federated-standby", 1)],
)
def test_other_topologies_heal_too(algorithm, cycles, run):
    """In cycle 13 one-peer has a ring. Pairs need three cycles to link eight nodes."""
    found = figures(
        run(f"run.algorithm={algorithm}", "run.nodes=8", HALVES, "results.views_every=0")
    )
    assert found == {"cycles_after_faults": 12, "healed": 1, "cycles_to_heal": cycles}


@pytest.mark.parametrize(
    "fault",
    ["faults.loss_fraction=0.1", "faults.churn_fraction=0.25", "faults.byzantine_fraction=0.25"],
)
def test_faults_that_last_until_the_end_give_no_verdict(fault, run):
    path = run("run.nodes=8", fault)
    assert figures(path) == {"cycles_after_faults": 0}
    assert info.describe(path).endswith("not measured, since faults lasted until the end")


def test_a_run_without_faults_has_no_such_figures(run):
    assert figures(run("run.nodes=8")) == {}


def test_a_resumed_run_counts_from_the_same_cycle(run, tmp_path):
    options = [*RUN, "run.nodes=8", HALVES]
    until(options, tmp_path / "stopped.h5", 13)
    assert figures(until(options, tmp_path / "stopped.h5", None)) == figures(run(*options))


@pytest.mark.mpi
@pytest.mark.parametrize("clock", ["lockstep", "realtime"])
def test_the_pieces_of_a_graph_are_found_across_ranks(clock, tmp_path):
    options = [*RUN, "run.algorithm=ring", "run.nodes=9", "run.cycles=6", f"clock.kind={clock}"]
    options.append("faults.plan=[{cycle=2, nodes=[1, 5], restart_after=2}]")
    if clock == "realtime":
        options += ["clock.period_s=0.05", "clock.slack_ms=600000"]
    done = healmpi_mpi("openmpi", 3, "run", *sets(*options), "-o", "run.h5", cwd=tmp_path)
    assert done.code == 0, done
    with h5py.File(tmp_path / "run.h5") as file:
        assert file["cycles/piece"][2].tolist() == [0, -1, 2, 2, 2, -1, 0, 0, 0]
    assert figures(tmp_path / "run.h5")["cycles_to_heal"] == 1


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_eight_ranks_end_a_partition_with_one_model_and_one_hub_group(flavour, tmp_path):
    options = "data.dataset=spambase", "faults.partition_cut=halves"
    done = healmpi_mpi(flavour, 8, "run", *sets(*options), "-o", "run.h5", cwd=tmp_path)
    assert done.code == 0, done
    with h5py.File(tmp_path / "run.h5") as file:
        models = [len(set(row)) for row in file["cycles/model_crc32"][:].tolist()]
        last_groups = file["groups/members"][:][file["groups/cycle"][:] == 30]
    assert (models[19], models[-1]) == (2, 1)
    assert last_groups[:, :2].tolist() == [last_groups[0, :2].tolist()] * 2


@pytest.mark.parametrize("seed", range(5))
def test_pieces_are_the_components_that_networkx_finds(seed):
    graph = networkx.gnm_random_graph(200, 60 * seed, seed=seed)
    links = np.array(graph.edges, int).reshape(-1, 2).T
    expected = [min(networkx.node_connected_component(graph, node)) for node in range(200)]
    assert pieces_of(200, links).tolist() == expected


# Fixed graphs.


class TwoRings(Graph):
    def links(self, node):
        first = node - node % 4
        return tuple(sorted(first + (node + step) % 4 for step in (-1, 1)))


class EvenAndOdd(Periodic):
    period = 2
    view_size = 1

    def links(self, node, step):
        return ((node + 2 * (step + 1)) % self.nodes,)


TINY = {"data.dataset": "synthetic", "run.nodes": 8, "run.cycles": 2}


@pytest.mark.parametrize(
    ("options", "topology", "words"),
    [
        ({}, TwoRings, "in 2 pieces, so node 0 cannot reach node 4"),
        ({}, EvenAndOdd, "in 2 pieces, so node 0 cannot reach node 1"),
        (
            {"run.algorithm": "custom", "topology.name": "random-regular", "topology.degree": 1},
            None,
            "in 4 pieces",
        ),
    ],
)
def test_a_graph_in_pieces_is_refused(options, topology, words):
    experiment = healmpi.Experiment(TINY | options, {"rule.name": "epidemic"}, topology=topology)
    with pytest.raises(healmpi.UsageError, match=words):
        experiment.run(progress=False)


def test_a_suite_refuses_a_graph_in_pieces_before_any_run(tmp_path, capsys):
    suite = tmp_path / "suite.toml"
    suite.write_text(
        '[base]\nrun.algorithm = "custom"\nrule.name = "gossip"\n'
        'topology.name = "random-regular"\n[axes]\n"topology.degree" = [2, 1]\n'
    )
    assert dispatch.main(["suite", str(suite), "-o", str(tmp_path / "out")]) == 2
    assert "4 pieces" in " ".join(capsys.readouterr().err.split())
    assert not list(tmp_path.rglob("*.h5"))


def test_nodes_that_never_communicate_need_no_connected_graph():
    experiment = healmpi.Experiment(TINY, {"rule.name": "isolated"}, topology=TwoRings)
    assert experiment.run(progress=False).valid
