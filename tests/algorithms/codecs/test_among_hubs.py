"""`rule.codec` among HEAL's hubs: what travels, what the members get, and when a group continues."""

import numpy as np
import pytest
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, check_valid, execute, simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.codecs.common_model import CommonModel
from healmpi.algorithms.codecs.steps import LargestChanges, RoundedChanges
from healmpi.algorithms.codecs.whole_models import rounding
from healmpi.algorithms.heal.exchange import HUB_AVERAGE
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.records import CentralRecord
from healmpi.cli.dispatch import main
from healmpi.config.configuration import Config
from healmpi.messages import GROUP_REDUCTION, MODEL, Message
from healmpi.node import EnterGroup, GroupAveraged, GroupReport
from healmpi.settings import UsageError

MLP = [
    "data.dataset=synthetic", "data.samples=300", "data.features=200", "model.name=mlp",
    "model.hidden=[30]", "run.nodes=9", "run.cycles=4", "results.audit=on", "learner.kind=serial",
]  # fmt: skip
"""The model has 200 * 30 + 30 + 30 * 2 + 2 = 6092 weights."""

GAIA = [*MLP, "run.algorithm=gaia", "topology.servers=3"]

RACE = [
    *(option for option in MLP if not option.startswith("run.cycles")),
    "clock.kind=virtual", "network.profile=uniform", "network.rate_mbit=1", "run.seconds=8",
]  # fmt: skip

BFLOAT16 = 1 + 6092 // 2
INT8 = 1 + 6 + 6092 // 4
WHOLE_WORDS = {"bf16": BFLOAT16, "int8": INT8, "int4": INT8, "int2": INT8, "topk": BFLOAT16}
"""A length, with 8 bits a scale for each 1024 weights, and the weights."""

STEP_WORDS = {"int4": 24 + 762, "int2": 24 + 381, "topk": 1 + 2 * 2 + (2 + 2 * 244) // 2}
"""A scale for each 256 weights, and the codes. `topk` keeps 8 % of each of 2 blocks of 3046."""


# Bytes.


@pytest.mark.parametrize("codec", WHOLE_WORDS)
def test_a_group_moves_whole_packed_models_first_and_then_packed_changes(codec):
    run = simulate(*GAIA, f"rule.codec={codec}")
    check_valid(run)
    words = [WHOLE_WORDS[codec], *3 * [STEP_WORDS.get(codec, WHOLE_WORDS[codec])]]
    # Each of 3 members sends 2/3 of its vector, and its third of the average to 2 others.
    expected = [3 * (4 * count * 4 // 3) for count in words]
    assert run.of_kinds("bytes_out", GROUP_REDUCTION).sum(axis=(1, 2)).tolist() == expected


@pytest.mark.parametrize("codec", WHOLE_WORDS)
def test_without_a_group_hubs_send_each_other_whole_packed_models(codec):
    run = simulate(*GAIA, f"rule.codec={codec}", "rule.hub_exchange=p2p")
    check_valid(run)
    checksum = 1 if codec in STEP_WORDS else 0
    message = 32 + 4 * (checksum + WHOLE_WORDS[codec])
    assert run.of_kinds("bytes_out", HUB_AVERAGE).sum(axis=(1, 2)).tolist() == 4 * [6 * message]


def test_servers_that_draw_their_clients_average_packed_changes():
    run = simulate(*GAIA, "rule.codec=int4", "rule.participation=0.7")
    check_valid(run)
    assert run.config.chosen.server_draws
    assert run.of_kinds("bytes_out", GROUP_REDUCTION)[-1].sum() == 16 * STEP_WORDS["int4"]


def test_a_group_packs_control_variates_too():
    scaffold = "rule.control_variates=true", "learner.optimizer=sgd"
    run = simulate(*GAIA, "rule.codec=bf16", *scaffold)
    check_valid(run)
    assert run.of_kinds("bytes_out", GROUP_REDUCTION)[-1].sum() == 3 * (16 * (1 + 6092) // 3)


# What the members get.


def normal(size: int, seed: int) -> np.ndarray:
    return np.random.default_rng(seed).normal(0, 0.1, size).astype(np.float32)


class Pair:
    """A group of the hubs 0 and 1, of which hub 0 serves client 2. Models have 10 buffers."""

    def __init__(self, codec: str, size: int = 1000):
        self.models: dict[int, np.ndarray] = {}
        self.entries: list[EnterGroup] = []
        if codec == "int8":
            self.codec = rounding(codec, size, buffers=10)
        elif codec == "topk":
            self.codec = CommonModel(size, LargestChanges(size, 0.02), self.models.get, 10)
        else:
            self.codec = CommonModel(size, RoundedChanges(codec, size, 10), self.models.get, 10)

    def enter(self, vectors, reused, weights=(1, 1)) -> None:
        self.entries = []
        for hub, vector in enumerate(vectors):
            entry = EnterGroup(7, (0, 1), weights, vector, reused, may_round=True)
            self.entries += self.codec.encode(hub, [entry])

    def average(self, vectors, reused, weights=(1, 1)) -> np.ndarray:
        """Average, and return the model that both hubs get. `answer` is hub 0's to its client."""
        self.enter(vectors, reused, weights)
        first, second = self.entries
        assert first.packed == second.packed
        mean = Mean()([first.vector, second.vector], weights)
        report = GroupReport(0, 7, 0, "averaged", reused, 1, (0, 1))
        for hub in (1, 0):
            event = self.codec.averaged(hub, GroupAveraged(1, 7, mean, 2, 0, first.packed))
            assert event.unrounded is mean
            self.models[hub] = event.vector
            answer = Message(GLOBAL_MODEL, hub, 2, 1, 1, event.vector)
            _, self.answer = self.codec.encode(hub, [report, answer])
        assert self.models[0].tobytes() == self.models[1].tobytes()
        return self.models[0]


def test_members_bring_and_get_only_what_8_bits_can_say_and_exact_buffers():
    pair = Pair("int8")
    vectors = normal(1000, 1), normal(1000, 2)
    model = pair.average(vectors, reused=False)
    for vector in (pair.entries[0].vector, pair.entries[1].vector, model):
        assert len(np.unique(vector[:-10])) <= 255
    assert np.array_equal(model[-10:], (vectors[0][-10:] + vectors[1][-10:]) / 2)


@pytest.mark.parametrize("codec", STEP_WORDS)
def test_a_client_gets_the_model_of_its_hubs_as_one_step(codec):
    pair = Pair(codec)
    for seed, reused in enumerate((False, True, True)):
        pair.codec.decode(0, pair.codec.encode(2, [Message(MODEL, 2, 0, 1, 1, normal(1000, 9))]))
        model = pair.average([normal(1000, seed), normal(1000, seed + 5)], reused)
        (answer,) = pair.codec.decode(2, [pair.answer])
        assert answer.payload.tobytes() == model.tobytes()
        assert len(pair.answer.payload) == 1 + pair.entries[0].packed


@pytest.mark.parametrize(("codec", "most"), [("int4", 2 / 12), ("int2", 2)])
def test_after_200_rounds_a_group_is_off_by_one_rounding_of_each_direction(codec, most):
    """Errors that are not carried over would add up like a random walk, to 14 roundings."""
    pair = Pair(codec)
    model = pair.average(2 * [normal(1000, 1)], reused=False)
    moves = np.random.default_rng(0).uniform(-1, 1, (200, 2, 1000)).astype(np.float32)
    exact = model + moves.sum(axis=(0, 1), dtype=float) / 2
    for first, second in moves:
        model = pair.average([model + first, model + second], reused=True)
    assert np.abs(model - exact).max() < most


@pytest.mark.parametrize("spoilt", [0.0, np.nan], ids=["no model", "NaN"])
def test_a_vector_that_the_group_ignores_leaves_no_error_for_later_rounds(spoilt):
    pair = Pair("int4")
    model = pair.average(2 * [normal(1000, 1)], reused=False)
    pair.average([model, np.full(1000, spoilt, np.float32)], reused=True, weights=(1, 0))
    assert np.array_equal(pair.average([model, model], reused=True), model)


def test_after_a_first_group_without_models_the_next_one_averages_whole_models():
    pair = Pair("int2")
    pair.average(2 * [normal(1000, 1)], reused=False)
    pair.enter(2 * [np.zeros(1000, np.float32)], reused=False, weights=(0, 0))
    for hub in (0, 1):
        pair.codec.encode(hub, [GroupReport(0, 7, 0, "empty", False, 0, (0, 1))])
    vector = normal(1000, 2)
    model = pair.average([vector, vector], reused=True)
    np.testing.assert_allclose(model, vector, atol=2 * np.abs(vector).max() / 127)


def test_the_audit_compares_the_average_before_it_was_rounded():
    def member(average, unrounded):
        record = CentralRecord(sent=average, average=average, weight=1, result=np.float32([9]))
        return record._replace(members=(0, 1), weights=(1, 1), unrounded=np.float32([unrounded]))

    records = {0: member(np.float32([1]), 2), 1: member(np.float32([3]), 2.5)}
    right, wrong = (
        records[hub]._replace(contributors=(hub,)).objections(hub, records, Mean())
        for hub in records
    )
    assert right == [] and wrong == [
        "average of group [0, 1] differs from its serial recomputation"
    ]


# Runs.


@pytest.mark.parametrize("algorithm", ["gaia", "heal"])
def test_in_a_race_groups_continue_although_a_round_takes_several_cycles(algorithm):
    run = simulate(*RACE, f"run.algorithm={algorithm}", "rule.codec=int4", "clock.period_s=0.05")
    rounds = [row for row in run.groups if row.node == run.groups[-1].node][-5:]
    assert min(np.diff([row.cycle for row in rounds])) > 1
    assert [row.reused for row in rounds] == 5 * [True]
    assert not run.complaints


def test_a_server_that_has_restarted_gets_the_model_of_the_others_again():
    restart = "faults.crash_nodes=[1]", "faults.crash_cycle=2", "faults.crash_restart_after=1"
    run = simulate(*GAIA, "run.cycles=6", "rule.codec=int4", *restart)
    check_valid(run)
    assert run.groups[-1].reused and len(run.groups[-1].members) == 3
    assert len({node.model.tobytes() for node in run.nodes.values()}) == 1


@pytest.mark.parametrize("behaviour", ["poison", "heavy"])
@pytest.mark.parametrize("codec", ["int8", "topk"])
def test_the_audit_holds_if_a_hub_attacks_a_packed_group(codec, behaviour):
    attack = f"faults.plan=[{{kind='byzantine', cycle=1, nodes=[0], behaviour='{behaviour}'}}]"
    check_valid(simulate(*GAIA, f"rule.codec={codec}", attack))


RUNS = [
    [*MLP, "run.algorithm=heal-diloco", "rule.codec=topk", "run.cycles=8"],
    [*MLP, "run.algorithm=heal", "rule.codec=int8"],
    [*GAIA, "rule.codec=int2", "rule.participation=0.7", "rule.hub_average=median"],
    [*RACE, "run.algorithm=heal", "rule.codec=int4", "run.seconds=4"],
]


@pytest.mark.mpi
def test_packed_groups_give_the_same_results_on_two_ranks(tmp_path):
    for run, on_ranks in zip(RUNS, bits_on_ranks("openmpi", 2, RUNS, tmp_path), strict=True):
        assert_same(bits(run), on_ranks, str(run))


def test_a_run_that_is_stopped_in_the_middle_of_a_packed_group_continues_with_the_same_bits():
    run = [*RACE, "run.algorithm=gaia", "rule.codec=int4", "clock.period_s=0.05", "run.seconds=2"]
    assert_same(bits(run), bits(run, stops=range(10, 30)), "the resumed run")


@pytest.mark.parametrize("codec", ["int8", "int4"])
def test_a_run_in_real_time_with_packed_groups_can_be_replayed(codec, tmp_path):
    real_time = "clock.kind=realtime", "clock.period_s=0.3", "clock.slack_ms=10"
    out = execute([*GAIA, f"rule.codec={codec}", *real_time], tmp_path / "a.h5")
    assert main(["replay", str(out)]) == 0


def test_a_median_of_the_largest_changes_of_hubs_is_refused():
    median = ["run.algorithm=heal", "run.nodes=100", "rule.codec=topk", "rule.hub_average=median"]
    with pytest.raises(UsageError, match=r"rule\.hub_average.*most hubs send no change"):
        Config.load(None, median).resolve()
    for remedy in ("rule.hub_average_options.before=nnm", "rule.hub_exchange=p2p"):
        Config.load(None, [*median, remedy]).resolve()
