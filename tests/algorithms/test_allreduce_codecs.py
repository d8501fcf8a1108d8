"""An all-reduce with `rule.codec`: rounded changes in both halves, and what they cost."""

import itertools

import numpy as np
import pytest
from support.algorithms.allreduce_runs import (
    CLOCKS,
    HARD_RUNS,
    NESTEROV,
    OUTERS,
    SMALL,
    STEADY,
    groups,
    live_models,
    plain_loop,
    plan,
    simulated,
)
from support.results.compare import assert_same, bits_on_ranks
from support.runs import drawn
from support.runs.simulate import bits, reference_bits, simulate

from healmpi.algorithms.allreduce.quorum import CURRENT, JOIN, UNPACKED
from healmpi.algorithms.allreduce.rounding import RoundedRecord, Rounding
from healmpi.algorithms.allreduce.rule import AllReduce
from healmpi.config.configuration import Config
from healmpi.messages import GROUP_REDUCTION
from healmpi.node import EnterGroup

CODECS = pytest.mark.parametrize("codec", ["bf16", "int8"])
SHARES = {"none": 1, "bf16": 1 / 2, "int8": 1 / 4, "int4": 1 / 8 + 1 / 256}
WIDE = [*SMALL, "data.features=300"]


def average_in_a_group(nodes, models, members=None):
    """One packed round. Returns what the members have sent, and their new models."""
    members = members or tuple(range(len(nodes)))
    sent = [node.to_send(model, is_packed=True) for node, model in zip(nodes, models, strict=True)]
    group = EnterGroup(0, members, (1,) * len(nodes), sent[0], False, True, nodes[0].packed)
    return sent, [node.arrived(group, np.mean(sent, axis=0), has_own=True) for node in nodes]


def fits_the_codec(change, codec):
    if codec == "bf16":
        return not (change.view(np.uint32) & 0xFFFF).any()
    steps = 127 * change / abs(change).max()
    return np.allclose(steps, np.round(steps), atol=1e-4)


@CODECS
def test_both_halves_have_only_values_that_the_packed_bytes_can_hold(codec):
    models = np.random.default_rng(0).normal(size=(3, 1005)).astype(np.float32)
    nodes = [Rounding(codec, np.zeros(1005, np.float32), buffers=5) for _ in models]
    sent, adopted = average_in_a_group(nodes, models)
    assert all(fits_the_codec(vector[:1000], codec) for vector in (*sent, *adopted))
    assert not fits_the_codec(np.mean(sent, axis=0)[:1000], codec)
    assert adopted[0][1000:].tolist() == models.mean(axis=0)[1000:].tolist()
    assert nodes[0].packed == {"bf16": 1 + 500, "int8": 2 + 250}[codec] + 5


@pytest.mark.parametrize("codec", ["bf16", "int8", "int4"])
def test_after_many_rounds_the_model_is_off_by_one_rounding_of_each_half(codec):
    """Errors that are not carried over would add up like a random walk, to 20 steps."""
    generator = np.random.default_rng(0)
    model = np.zeros(1000, np.float32)
    exact = np.zeros(1000)
    nodes = [Rounding(codec, model, buffers=0) for _ in range(2)]
    for _ in range(400):
        changes = generator.uniform(-1, 1, (2, 1000)).astype(np.float32)
        _, (model, other) = average_in_a_group(nodes, model + changes)
        exact += changes.mean(axis=0)
        assert model.tobytes() == other.tobytes()
    step = {"bf16": 1 / 256, "int8": 1 / 127, "int4": 1 / 13}[codec]
    assert abs(model - exact).max() < 2 * step


def test_the_error_of_an_abandoned_attempt_is_not_kept_and_an_unpacked_group_gets_all_of_it():
    model = np.random.default_rng(0).normal(size=1000).astype(np.float32)
    node = Rounding("int8", np.zeros_like(model), buffers=0)
    abandoned = node.to_send(model, is_packed=True)
    (sent,), (common,) = average_in_a_group([node], [model])
    assert sent.tolist() == abandoned.tolist()
    unpacked = node.to_send(common, is_packed=False)
    assert abs(model - sent).max() > 0.01
    np.testing.assert_allclose(unpacked - common, model - sent, atol=3e-4)


def test_new_owners_of_slices_know_no_error_of_the_last_average():
    models = np.random.default_rng(0).normal(size=(2, 1000)).astype(np.float32)
    nodes = [Rounding("int8", np.zeros(1000, np.float32), buffers=0) for _ in models]
    _, (common, _) = average_in_a_group(nodes, models)
    fresh = Rounding("int8", common, buffers=0)
    group = EnterGroup(1, (0, 5), (1, 1), common, False, True, fresh.packed)
    assert fresh.mark != nodes[0].mark
    adopted = [node.arrived(group, models[0], True).tolist() for node in (nodes[0], fresh)]
    assert adopted[0] == adopted[1]


@CLOCKS
@CODECS
@pytest.mark.parametrize("outer", OUTERS)
def test_all_members_have_the_same_model_close_to_that_of_a_plain_loop(outer, codec, clock):
    run = simulate(
        *SMALL, "run.nodes=7", "run.cycles=5", f"rule.outer={outer}", f"rule.codec={codec}", *clock
    )
    expected = plain_loop(run, [dict.fromkeys(range(7), 0)] * 5, **OUTERS[outer])
    way = abs(expected - run.learner.initial(0)).max()
    assert 1e-5 < abs(live_models(run) - expected).max() < 0.02 * way
    assert len(set(run.host.population.digests())) == 1
    assert run.complaints == [] and run.host.end_of_cycle.audited


def shares_by_cycle(run, members):
    """The bytes of node 0's reductions, in those of one with float32."""
    sent = run.of_kinds("bytes_out", GROUP_REDUCTION)[:, 0, 0]
    assert sent.tolist() == run.of_kinds("bytes_in", GROUP_REDUCTION)[:, 0, 0].tolist()
    members = np.array(members)
    return sent[sent > 0] / (2 * (members - 1) / members * 4 * run.learner.size)


@pytest.mark.parametrize("codec", ["bf16", "int8", "int4"])
def test_a_reduction_takes_the_codecs_share_of_the_time_and_the_bytes(codec):
    """Training, two small messages, two latencies, and 2 (n - 1) / n packed models at 1 MB/s."""
    network = simulated("uniform", *STEADY, "network.rate_mbit=8", "clock.period_s=0.31")
    run = simulate(*WIDE, *network, "run.nodes=20", "run.cycles=73", f"rule.codec={codec}")
    shares = shares_by_cycle(run, 20)
    assert shares == pytest.approx(SHARES[codec], rel=0.02)
    one_round = 1.0 + 4 * 0.05 + shares[0] * 2 * 19 / 20
    ends = 0.05 + one_round * np.arange(1, 11)
    assert [cycle for cycle, _ in groups(run)][:10] == np.ceil(ends / 0.31).tolist()


@CLOCKS
@pytest.mark.parametrize(
    ("fault", "members", "shares"),
    [
        (plan({"kind": "churn", "cycle": 3, "last_cycle": 3, "nodes": [2, 5]}), 8, [1, 1, 4, 1, 1]),
        (plan({"kind": "crash", "cycle": 3, "nodes": [2]}), [8, 8, 7, 7, 7], [1] * 5),
        ("model.initial=independent", 8, [4, 1, 1, 1, 1]),
    ],
    ids=["newcomers", "crash", "no common start"],
)
def test_only_a_group_without_a_common_model_is_not_packed(fault, members, shares, clock):
    run = simulate(*WIDE, "run.nodes=8", "run.cycles=5", NESTEROV, "rule.codec=int8", fault, *clock)
    assert 4 * shares_by_cycle(run, members) == pytest.approx(shares, rel=0.02)
    assert len({model.tobytes() for model in live_models(run)}) == 1 and run.complaints == []


@CLOCKS
def test_the_parts_of_a_partition_pack_and_meet_again_in_float32(clock):
    event = {"kind": "partition", "cycle": 2, "last_cycle": 4}
    run = simulate(
        *WIDE, "run.nodes=8", "run.cycles=7", NESTEROV, "rule.codec=int8", plan(event), *clock
    )
    sizes = [len(members) for _, members in groups(run) if 0 in members]
    expected = [1, *(4 if later > size else 1 for size, later in itertools.pairwise(sizes))]
    assert sizes[:4] == [8, 4, 4, 4] and sizes[-2:] == [8, 8]
    assert 4 * shares_by_cycle(run, sizes) == pytest.approx(expected, rel=0.02)
    assert len(set(run.host.population.digests())) == 1 and run.complaints == []


@CODECS
def test_members_that_train_on_adopt_the_same_averages(codec, monkeypatch):
    adopted = {}
    take = AllReduce._take

    def noting_take(rule, tick, average, has_own):
        adopted.setdefault(tick, []).append(average)
        take(rule, tick, average, has_own)

    monkeypatch.setattr(AllReduce, "_take", noting_take)
    network = simulated("uniform", *STEADY, "network.rate_mbit=8", "network.model_mb=0.0")
    options = *SMALL, *network, NESTEROV, "rule.trains_on=true", "run.nodes=5", "run.cycles=9"
    start = simulate(*options).learner.initial(0)
    exact = [models[0] for models in adopted.values()]
    adopted.clear()
    simulate(*options, f"rule.codec={codec}")
    assert len(adopted) == len(exact) > 3
    for models, expected in zip(adopted.values(), exact, strict=True):
        assert len(models) == 5 and len({model.tobytes() for model in models}) == 1
        assert 0 < abs(models[0] - expected).max() < 0.03 * abs(expected - start).max()


@pytest.mark.parametrize("is_packed", [True, False])
def test_a_node_does_not_enter_a_packed_group_of_another_common_model(is_packed, monkeypatch):
    """The coordinator may have a report that the node has made before it was restarted."""
    join = AllReduce._join

    def join_with_another_mark(rule, tick, message):
        if message.kind == JOIN and message.cycle == 2:
            mark = (message.payload[-1] + 1) % CURRENT if is_packed else UNPACKED
            message = message._replace(payload=(*message.payload[:-1], mark))
        return join(rule, tick, message)

    monkeypatch.setattr(AllReduce, "_join", join_with_another_mark)
    run = simulate(*SMALL, "run.nodes=4", "run.cycles=3", "rule.codec=int8")
    assert [cycle for cycle, _ in groups(run)] == ([1, 3] if is_packed else [1, 2, 3])


def test_the_audit_objects_to_a_wrong_mean_and_to_a_member_that_rounds_it_differently():
    average = Config.load(None, SMALL).resolve(1).chosen.average
    mean = np.float32([2, 4])
    right = {
        node: RoundedRecord(sent, (0, 1), (1, 1), mean, adopted=mean + 0.01)
        for node, sent in enumerate(np.float32([[1, 2], [3, 6]]))
    }
    assert not right[1].objections(1, right, average)
    for wrong in (right[1]._replace(result=mean + 1), right[1]._replace(adopted=mean)):
        assert wrong.objections(1, right | {1: wrong}, average)


@pytest.mark.parametrize("number", range(7))
def test_members_of_a_group_adopt_the_same_bits_under_random_faults(number, monkeypatch):
    adopted = {}
    arrived = Rounding.arrived

    def noting_arrived(rounding, group, average, has_own):
        model = arrived(rounding, group, average, has_own)
        key = group.epoch, average.tobytes()
        assert adopted.setdefault(key, model.tobytes()) == model.tobytes()
        return model

    monkeypatch.setattr(Rounding, "arrived", noting_arrived)
    run = simulate(*drawn.restarting(number, "allreduce"), "rule.codec=int8")
    assert adopted and run.complaints == []


PACKED_RUNS = [
    *([*options, "rule.codec=int8"] for options in HARD_RUNS),
    [*HARD_RUNS[1], "rule.codec=bf16", "rule.trains_on=true"],
    [*HARD_RUNS[0], "rule.codec=int2"],
]


@pytest.mark.parametrize(
    "options", PACKED_RUNS, ids=["lockstep", "aws", "phones", "trains on", "int2"]
)
def test_a_resumed_run_has_the_same_bits(options):
    assert_same(reference_bits(*options), bits(options, stops=(1, 3, 6, 7)), str(options))


@pytest.mark.mpi
def test_three_ranks_give_the_same_bits(tmp_path):
    on_ranks = bits_on_ranks("openmpi", 3, PACKED_RUNS, tmp_path)
    for options, result in zip(PACKED_RUNS, on_ranks, strict=True):
        assert_same(reference_bits(*options), result, str(options))
