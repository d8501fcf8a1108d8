"""The butterfly all-reduce averages exactly, at the speed of its links, and outlasts its members."""

import pickle

import numpy as np
import pytest
import torch
from scipy.optimize import linprog
from support.algorithms.serial_training import SKEWED, SMALL, trained
from support.launch import run_many
from support.results.compare import assert_same
from support.runs import drawn
from support.runs.simulate import bits, check_valid, reference_bits, simulate

from healmpi.algorithms.allreduce.quorum import folded, unfolded
from healmpi.algorithms.bitmaps import bitmap_of
from healmpi.algorithms.butterfly.plan import plan_of
from healmpi.algorithms.butterfly.reduction import MEAN, PART
from healmpi.algorithms.butterfly.rule import Butterfly, ButterflySettings
from healmpi.messages import HEADER_BYTES, PACKET_IDS
from healmpi.node.capacities import Capacities

NODES = 8
RUN = ("run.algorithm=butterfly", f"run.nodes={NODES}", "learner.learning_rate=0.1")
TIMED = (
    *(*SMALL, *RUN, "data.features=400", "clock.kind=virtual", "clock.period_s=0.25"),
    *("compute.profile=uniform", "compute.sample_ms=100", "evaluation.every=0"),
    *("learner.local_steps=1", "learner.batch_size=10", "network.model_mb=1"),
)
"""A training takes a second."""

EQUAL = (*TIMED, "network.profile=uniform", "network.rate_mbit=8", "network.latency_ms=1")
"""So does a model on a link."""


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


@pytest.fixture
def averages(monkeypatch) -> dict[int, list]:
    """For each node, the second and the model of each of its averages."""
    seen = {node: [] for node in range(NODES)}
    record = Butterfly.record_update

    def noted(rule, tick, cycle, messages, model):
        seen[rule.node].append((tick / 1e6, model))
        record(rule, tick, cycle, messages, model)

    monkeypatch.setattr(Butterfly, "record_update", noted)
    return seen


def round_lengths(averages: list) -> np.ndarray:
    return np.diff([second for second, _ in averages])


@pytest.mark.parametrize(
    ("codec", "error"),
    [("none", 2e-6), ("bf16", 0.02), ("int8", 0.05), ("int4", 0.02), ("int2", 0.1)],
)
def test_the_models_are_those_of_diloco_with_torchs_optimizer(codec, error):
    options = "rule.outer=nesterov", f"rule.codec={codec}", "run.cycles=6", "results.audit=on"
    run = simulate(*SKEWED, *RUN, *options)
    check_valid(run)
    weights = torch.nn.Parameter(torch.tensor(run.learner.initial(0)))
    optimizer = torch.optim.SGD([weights], lr=0.7, momentum=0.9, nesterov=True)
    for cycle in range(1, 7):
        model = weights.detach().numpy()
        models = [trained(run, cycle, node, model.copy()).model for node in range(NODES)]
        weights.grad = torch.tensor(model - np.mean(models, axis=0))
        optimizer.step()
    expected = weights.detach().numpy()
    assert np.abs(expected - run.learner.initial(0)).max() > 0.3
    assert np.abs(run.host.result(True).models - expected).max() < error


def test_on_equal_links_a_round_is_within_two_slices_of_the_bound(averages):
    """An all-reduce moves 2 (n - 1) / n models over each link (Patarasuk and Yuan 2009)."""
    simulate(*EQUAL, "run.seconds=15")
    reducing = round_lengths(averages[3]) - 1
    assert len(reducing) >= 3 and reducing.min() > 2 * (NODES - 1) / NODES
    assert reducing.max() < 2.05


def test_with_trains_on_a_round_hides_the_training(averages):
    run = simulate(*EQUAL, "network.model_mb=0.4", "rule.trains_on=true", "run.seconds=10")
    assert round_lengths(averages[3]) == pytest.approx([1] * 8, abs=0.02)
    assert run.column("trained").sum() >= 9 * NODES


@pytest.mark.parametrize("victim", [0, 5], ids=["coordinator", "member"])
def test_a_death_in_mid_round_costs_one_slice_and_no_time(victim, averages):
    simulate(*EQUAL, "run.seconds=13", plan({"nodes": [victim], "at_s": 4.5}))
    pairs = zip(averages[2], averages[3], strict=True)
    unequal = [np.mean(first != second) for (_, first), (_, second) in pairs]
    assert unequal == pytest.approx([0, 1 / NODES, 0, 0], abs=0.01)
    assert round_lengths(averages[3]).mean() < 3.05


def test_a_newcomer_gets_the_model_without_changing_it():
    churn = plan({"kind": "churn", "cycle": 2, "last_cycle": 2, "nodes": [4]})
    run = simulate(*SMALL, *RUN, "run.cycles=2", churn)
    model = run.learner.initial(0)
    for cycle, givers in (1, range(NODES)), (2, {*range(NODES)} - {4}):
        model = np.mean([trained(run, cycle, node, model).model for node in givers], axis=0)
    assert np.abs(run.host.result(True).models - model).max() < 2e-6


def test_lost_slices_part_the_models_only_until_the_next_round():
    loss = plan({"kind": "loss", "cycle": 2, "last_cycle": 3, "fraction": 0.1})
    run = simulate(*SMALL, *RUN, "run.cycles=5", loss)
    different = [len(set(row)) for row in run.column("model_crc32")]
    assert run.of_kinds("messages_dropped", PART, MEAN).sum() > 5
    assert different[0] == different[-1] == 1 < different[2]


def bits_of_slices(run, kind) -> list[int]:
    """For each cycle, the bits of a value in the messages of a kind, without scales and headers."""
    messages = run.of_kinds("messages_out", kind).sum(axis=(1, 2))
    sent = run.of_kinds("bytes_out", kind).sum(axis=(1, 2)) - HEADER_BYTES * messages
    reducers = (run.of_kinds("messages_out", MEAN).sum(axis=2) > 0).sum(axis=1)
    return (8 * sent * reducers // (messages * run.learner.size)).tolist()


@pytest.mark.parametrize(
    ("codec", "fault", "parts", "means"),
    [
        ("int2", plan({"kind": "crash", "cycle": 2, "nodes": [4]}), [2, 2, 2], [2, 2, 2]),
        ("int4", plan({"kind": "churn", "cycle": 2, "last_cycle": 2, "nodes": [4]}), [4, 4, 4], [4, 8, 4]),
        ("int4", plan({"kind": "churn", "cycle": 2, "last_cycle": 2, "nodes": [3, 4, 5]}), [4, 8, 4], [4, 8, 4]),
        ("int4", plan({"kind": "loss", "cycle": 1, "last_cycle": 1, "fraction": 0.1}), [4, 8, 4], [4, 8, 4]),
        ("int4", "model.initial=independent", [8, 4, 4], [8, 4, 4]),
    ],
    ids=["crash", "newcomer", "many newcomers", "loss", "no common start"],
)  # fmt: skip
def test_slices_have_8_bits_only_for_members_without_the_reference(codec, fault, parts, means):
    run = simulate(*SMALL, *RUN, "data.features=600", "run.cycles=3", f"rule.codec={codec}", fault)
    assert (bits_of_slices(run, PART), bits_of_slices(run, MEAN)) == (parts, means)
    assert len({*run.column("model_crc32")[-1, run.column("alive")[-1]]}) == 1


def test_with_4_bits_a_reduction_takes_an_eighth_of_the_time(averages):
    simulate(*EQUAL, "network.model_mb=8", "rule.codec=int4", "run.seconds=10.5")
    reducing = round_lengths(averages[3]) - 1
    assert len(reducing) == 2 and reducing.min() > 2 * (NODES - 1) / NODES
    assert reducing.max() < 2.05 * 14 / 12.5, "100 values take 13 words and a scale"


def test_a_node_does_not_join_a_group_that_assumes_another_reference(averages, monkeypatch):
    """The coordinator may have a status that the node has sent before it was restarted."""
    join = Butterfly._join

    def join_with_another_mark(rule, tick, group):
        if (rule.node, group.cycle) == (4, 2):
            group = group._replace(payload=(*group.payload[:-1], group.payload[-1] ^ 1))
        return join(rule, tick, group)

    monkeypatch.setattr(Butterfly, "_join", join_with_another_mark)
    simulate(*SMALL, *RUN, "run.cycles=4", "rule.codec=int4")
    assert len(averages[4]) < len(averages[3])
    assert len({seen[-1][1].tobytes() for seen in averages.values()}) == 1


def test_members_with_slow_uplinks_can_be_left_out(averages, tmp_path):
    profile = tmp_path / "net.toml"
    profile.write_text(
        'regions = ["fast", "slow"]\nshares = [3, 1]\nlatency_ms = [[1, 1], [1, 1]]\n'
        "up_mbit = [8, 0.8]\ndown_mbit = [8, 8]\n"
    )
    run = simulate(*TIMED, f"network.profile={profile}", "rule.left_out=0.25", "run.seconds=20")
    gives = run.of_kinds("messages_out", PART).sum(axis=(0, 2)) > 0
    assert gives.tolist() == [True] * 6 + [False] * 2
    assert round_lengths(averages[7]).max() < 4, "its own model would take 10 s"


def test_nobody_waits_for_a_slow_training(averages):
    slow = "compute.profile=stragglers", "compute.straggler_share=0.125", "clock.patience=0.8"
    simulate(*EQUAL, *slow, "run.seconds=31")
    counts = sorted(map(len, averages.values()))
    assert 2 <= counts[0] <= 4 and counts[1] >= 9


@pytest.mark.parametrize("seed", range(5))
def test_the_slices_solve_the_linear_programme_of_the_links(seed):
    up, down = np.random.default_rng(seed).uniform(1, 10, (2, NODES))
    links = Capacities(tuple(up), tuple(down), frozenset((6, 7)))
    spans = plan_of(2 * bitmap_of(range(NODES), NODES), 10**6, links, ButterflySettings()).spans
    # The shares and the end: a reducer sends after it has received, and after the slowest has sent.
    work = np.vstack([np.diag(NODES * (up + down)[:6]), np.diag(NODES * up[:6])])
    limits = [0] * 6 + [-up.max()] * 6
    best = linprog([0] * 6 + [1], np.c_[work, -np.ones(12)], limits, [[1] * 6 + [0]], [1])
    shares = [(stop - start) / 10**6 for _, (start, stop) in spans]
    assert shares == pytest.approx(best.x[:6], abs=1e-5)


@pytest.mark.parametrize("mark", [(), (-1,), (77,)])
def test_the_members_of_a_large_allreduce_fit_into_a_packet(mark):
    listed = tuple(~node if node % 7 == 0 else node for node in range(5000) if node % 11 != 3)
    payload = folded(listed, 5000) + mark
    assert len(payload) <= PACKET_IDS and unfolded(payload) == listed + mark


def test_a_coordinator_on_a_slow_link_does_not_starve_a_large_allreduce():
    """As ids, the lists of 400 members would take its link two seconds."""
    large = "run.algorithm=allreduce", "run.nodes=400", "data.samples=5000", "data.features=4"
    run = simulate(*EQUAL, *large, "network.model_mb=0.1", "run.seconds=1.5")
    assert all(node.updated_in for node in run.nodes.values())


FAULTS = plan(
    {"kind": "crash", "cycle": 3, "hubs": "all", "point": "after_send", "restart_after": 2},
    {"kind": "churn", "cycle": 6, "last_cycle": 7, "fraction": 0.2},
    {"kind": "loss", "cycle": 2, "last_cycle": 8, "fraction": 0.03},
)
HARD = ("run.cycles=14", "rule.outer=nesterov", FAULTS)
SLOW = (*TIMED, *HARD, "clock.period_s=1", "evaluation.every=1")
RUNS = [
    [*SMALL, *RUN, *HARD],
    [*SLOW, "network.profile=phones", "network.unreachable=0.5", "rule.codec=int8"],
    [*SLOW, "network.profile=aws", "rule.trains_on=true", "clock.phases=random"],
    [*SLOW, "network.profile=phones", "rule.trains_on=true", "rule.codec=int4"],
]


@pytest.mark.parametrize("options", RUNS)
def test_a_run_that_is_stopped_in_mid_round_has_the_same_bits(options):
    assert_same(reference_bits(*options), bits(options, stops=(2, 3, 5, 8, 11)), str(options))


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_faults_give_the_same_bits_on_several_ranks(flavour, ranks, tmp_path):
    run_many(flavour, ranks, RUNS, tmp_path, tmp_path, "bits")
    for number, options in enumerate(RUNS):
        on_ranks = pickle.loads((tmp_path / f"{number}.pickle").read_bytes())
        assert_same(reference_bits(*options), on_ranks, str(options))
