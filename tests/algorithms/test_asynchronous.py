"""Asynchronous algorithms follow their formulas; partitions and absences of nodes take effect."""

import random

import drawn
import numpy as np
import pytest
from launch import healmpi, sets
from simulate import simulate

from healmpi.algorithms.adpsgd import PAIR_ANSWER, PAIR_MODEL, AdPsgd
from healmpi.algorithms.asynchronous_server import (
    FedAsync,
    FedAsyncSettings,
    FedBuff,
    FedBuffSettings,
)
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.exchange import HUB_AVERAGE, HubExchange
from healmpi.algorithms.heal.rule import GLOBAL_MODEL, Central, CentralSettings
from healmpi.messages import MODEL, Message
from healmpi.network.machines import Absences, drawn_absences
from healmpi.node import NEVER, Overlay, Setup, Train, Trained
from healmpi.pace import Pace
from healmpi.results.schema import GROUP_OUTCOMES
from healmpi.settings import NoSettings
from healmpi.state import in_motion

SPAMBASE = ["data.dataset=spambase", "learner.optimizer=sgd", "learner.learning_rate=0.1"]


class Star(Overlay):
    """An overlay in which node 0 is the server."""

    def __init__(self, node: int):
        self._node = node

    def hubs(self):
        return (0,)

    def is_hub(self):
        return self._node == 0

    def peers(self):
        return (1, 2, 3, 4, 5)

    def followers(self):
        return 5


def vector(*values: float) -> np.ndarray:
    return np.array(values, np.float32)


def made(kind, settings, node: int):
    return kind(Setup(node, 6, settings, Star(node), vector(2, 4), random.Random(1), Mean()))


def message(kind, source: int, *values: float, number: int = 0, cycle: int = 1) -> Message:
    return Message(kind, source, 0, cycle, 0, vector(*values), number)


# Rounds.


def test_a_hub_stops_collecting_when_as_many_models_have_arrived_as_in_the_previous_round():
    pace = Pace(hop=10, model_hop=20, gather=100, scatter=200, work=50, lag=500, asynchronous=True)
    for quorum, share in ((1.0, 5), (0.6, 3)):
        hub = Central(
            Setup(
                0,
                6,
                CentralSettings(1, group_attempts=1, quorum=quorum),
                Star(0),
                vector(2, 4),
                random.Random(1),
                Mean(),
                1,
                0.0,
                pace,
            )
        )
        assert hub.begin(0, 1) == [] and hub.wake == 150, (
            "the deadline includes the slowest clients"
        )
        for client in range(1, share):
            assert hub.receive(30 + client, [message(MODEL, client, client, 0)]) == []
        answers = [
            one
            for one in hub.receive(60, [message(MODEL, share, share, 0)])
            if isinstance(one, Message)
        ]
        assert [one.target for one in answers] == list(range(1, share + 1)), (
            "it has received enough models"
        )
        assert hub.receive(70, [message(MODEL, 5, 1, 1)]) == [], (
            "later models count in the next round"
        )
        hub.begin(1000, 2)
        answered = [one.target for client in range(1, share + 1) for one in hub.receive(1010, [message(MODEL, client, 1, 1, cycle=2)])
                    if isinstance(one, Message)]  # fmt: skip
        assert 5 in answered


TIMED = Pace(
    hop=10, model_hop=20, gather=100, scatter=200, work=50, lag=500, asynchronous=True, start_lag=40
)


def client(*hubs: int, **more) -> Central:
    """A client that trains on, in its first round, after it has trained."""
    overlay = type("Hubs", (Star,), {"hubs": lambda self: hubs})(5)
    settings = CentralSettings(1, group_attempts=1, trains_on=True, **more)
    found = Central(
        Setup(5, 6, settings, overlay, vector(2, 4), random.Random(1), Mean(), 1, 0.5, TIMED)
    )
    found.begin(0, 1)
    found.trained(Trained(50, vector(3, 3), 1))
    return found


def test_a_client_without_an_answer_trains_on_with_its_own_model():
    one = client(0)
    assert one.wake == 580, "answers usually arrive within `apart`, from nodes that begin later"
    assert one.alarm(580) == [] and one.wake == NEVER
    (train,) = one.begin(1000, 2)
    assert isinstance(train, Train) and train.model.tolist() == [3, 3]


def test_a_late_answer_between_two_rounds_is_taken_over():
    one = client(0)
    one.alarm(580)
    one.receive(600, [message(GLOBAL_MODEL, 0, 7, 8)])
    assert one.model.tolist() == [7, 8] and one.updated_in == 1
    one.receive(610, [message(GLOBAL_MODEL, 0, 1, 1)])
    assert one.model.tolist() == [7, 8], "there is one answer to a model"


def test_what_a_client_learns_while_a_late_answer_arrives_is_added_to_the_answer():
    one = client(0)
    one.alarm(580)
    one.begin(1000, 2)
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8)])
    (sent,) = one.trained(Trained(1050, vector(4, 1)))
    assert sent.payload.tolist() == one.model.tolist() == [7 + 4 - 3, 8 + 1 - 3]


def test_a_late_answer_to_a_training_whose_end_was_missed_is_not_used_later():
    one = client(0)
    one.alarm(580)
    one.begin(1000, 2)
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8)])
    one.begin(2000, 3)  # the node was away when its training ended
    (sent,) = one.trained(Trained(2050, vector(4, 1)))
    assert sent.payload.tolist() == one.model.tolist() == [4, 1]


def test_scaffold_resumes_while_a_client_waits_for_an_answer():
    one, resumed = client(0, control_variates=True), client(0, control_variates=True)
    resumed.begin(0, 1)
    with in_motion():
        resumed.restore(one.state())
    resumed.alarm(580)
    assert resumed.variates.correction() is None, "it has sent a model and got no answer"


def test_a_client_forgets_the_outer_momentum_with_a_late_answer_too():
    one = client(0, outer="momentum", outer_memory="hubs", outer_rate=1.0)
    one.outer.take(vector(2, 4))
    one.alarm(580)
    one.receive(600, [message(GLOBAL_MODEL, 0, 7, 8)])
    assert one.outer.step(vector(7, 8)).tolist() == [7, 8]


def test_the_buffers_of_a_model_are_not_added_to_a_late_answer():
    one = client(0)
    one._buffers = 1
    one.alarm(580)
    one.begin(1000, 2)
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8)])
    one.trained(Trained(1050, vector(4, 1)))
    assert one.model.tolist() == [8, 1]


def test_scaffold_corrects_gradients_again_after_a_late_answer():
    one = client(0, control_variates=True)
    one.alarm(580)
    (train,) = one.begin(1000, 2)
    assert train.correction is None
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8, 1, 1)])
    one.trained(Trained(1050, vector(4, 1), 1))
    assert one.model.tolist() == [8, 6] and one.variates.common.tolist() == [1, 1]


def test_a_hub_does_not_wait_for_others_that_must_have_been_ready_before():
    for trains_on, waits in ((False, 3 * 10 + 2 * 20 + 500), (True, 3 * 10 + 2 * 20 + 0)):
        overlay = type("Hubs", (Star,), {"hubs": lambda self: (0, 1), "is_hub": lambda self: True})
        settings = CentralSettings(1, group_attempts=2, trains_on=trains_on)
        hub = Central(
            Setup(1, 6, settings, overlay(1), vector(2, 4), random.Random(1), Mean(), pace=TIMED)
        )
        hub.begin(0, 1)
        closed = hub.wake
        hub.alarm(closed)
        second = hub.wake
        hub.alarm(second)  # the coordinator has sent no proposal
        assert hub.wake - second <= waits


def test_with_a_twentieth_of_the_messages_lost_nine_of_ten_trainings_count():
    found = simulate(
        *SPAMBASE, "run.algorithm=heal+", "run.nodes=10", "run.cycles=20", "clock.kind=virtual",
        "clock.period_s=60", "network.profile=aws", "network.model_mb=3", "compute.sample_ms=60",
        "compute.profile=uniform", "faults.loss_fraction=0.05", "rule.quorum=0",
    )  # fmt: skip
    assert found.column("trained").all(), "no node sits out a cycle"
    abandoned = GROUP_OUTCOMES.index("abandoned")
    counted = sum(group.weight for group in found.groups if group.outcome != abandoned)
    assert counted >= 0.9 * 10 * 20


def test_a_waiting_hub_does_not_mistake_an_old_average_for_the_new_one():
    overlay = type("Hubs", (Star,), {"hubs": lambda self: (0, 1)})(0)
    exchange = HubExchange(0, 6, overlay, Mean(), Pace(scatter=10, lag=5, asynchronous=True))
    exchange.begin(0, 1, vector(2, 4), 1, 2)
    exchange.alarm(15)
    exchange.keep(16, [message(HUB_AVERAGE, 1, 8, 8, number=1)], True)
    exchange.begin(100, 2, vector(2, 4), 1, 2)
    assert not exchange.ended
    exchange.receive(105, [message(HUB_AVERAGE, 1, 4, 0, number=1, cycle=2)])
    assert exchange.ended and exchange.result.tolist() == [3, 2]


# FedAsync and FedBuff.


def test_fedasync_mixes_each_model_by_its_staleness():
    server = made(FedAsync, FedAsyncSettings(mixing=0.6, staleness_power=0.5), 0)
    assert server.begin(0, 1) == [], "a server does not train"
    answers = server.receive(
        1, [message(MODEL, 1, 4, 8), message(MODEL, 2, 0, 0), message(MODEL, 3, 1, 1)]
    )
    expected, models = np.array([2.0, 4.0]), ([4, 8], [0, 0], [1, 1])
    for staleness, (answer, model) in enumerate(zip(answers, models, strict=True)):
        alpha = 0.6 / np.sqrt(1 + staleness)
        expected = (1 - alpha) * expected + alpha * np.array(model)
        assert (
            answer.kind == GLOBAL_MODEL
            and answer.number == staleness + 1
            and answer.target == staleness + 1
        )
        np.testing.assert_allclose(answer.payload, expected, rtol=1e-6)
    server.receive(2, [message(MODEL, 1, 5, 5, number=3)])
    np.testing.assert_allclose(
        server.model, 0.4 * expected + 0.6 * 5, rtol=1e-6, err_msg="trained on the newest version"
    )


def test_fedbuff_makes_a_step_when_enough_updates_have_arrived():
    server = made(FedBuff, FedBuffSettings(buffer_size=3, server_rate=2.0), 0)
    first, second = server.receive(1, [message(MODEL, 1, 1, 0), message(MODEL, 2, 0, 3)])
    assert first.payload.tolist() == second.payload.tolist() == [2, 4] and server.version == 0
    server.version = 3  # as if the server had made as many steps since
    server.receive(2, [message(MODEL, 3, 4, 4, number=0)])
    expected = np.array([2, 4]) + 2 / 3 * (
        np.array([1, 0]) + np.array([0, 3]) + np.array([4, 4]) / np.sqrt(1 + 3)
    )
    np.testing.assert_allclose(server.model, expected, rtol=1e-6)
    assert server.version == 4


@pytest.mark.parametrize("kind", [FedAsync, FedBuff])
def test_a_client_trains_the_servers_model_and_reports_its_version(kind):
    client = made(kind, kind.Settings(), 1)
    (train,) = client.begin(0, 1)
    assert isinstance(train, Train) and train.model is client.model
    (sent,) = client.trained(Trained(0, vector(3, 7)))
    assert (sent.kind, sent.target, sent.number) == (MODEL, 0, 0) and sent.payload.tolist() == (
        [3, 7] if kind is FedAsync else [1, 3]
    )
    client.receive(2, [message(GLOBAL_MODEL, 0, 9, 9, number=5, cycle=0)])
    assert client.model.tolist() == [3, 7], "an answer to an earlier request"
    client.receive(2, [message(GLOBAL_MODEL, 0, 9, 9, number=5)])
    assert (
        client.model.tolist() == [9, 9]
        and client.version == 5
        and client.wake == NEVER
        and client.updated_in == 1
    )


# AD-PSGD.


def test_pairs_average_and_add_what_they_learn_in_the_meantime():
    """The sum of both models changes only by what the two nodes have learnt."""
    active, passive = made(AdPsgd, NoSettings(), 0), made(AdPsgd, NoSettings(), 1)
    passive.model = vector(10, 0)
    ask, train = active.begin(0, 1)
    assert ask.kind == PAIR_MODEL and ask.target % 2 == 1 and isinstance(train, Train)
    assert [type(one) for one in passive.begin(0, 1)] == [Train], (
        "nodes with odd ids send no request"
    )
    active.trained(Trained(0, vector(3, 4)))  # the update is (1, 0)
    (answer,) = passive.receive(1, [ask])
    assert (
        answer.kind == PAIR_ANSWER
        and answer.payload.tolist() == [10, 0]
        and passive.model.tolist() == [6, 2]
    )
    # the update is (0, 8), computed from the model before averaging
    passive.trained(Trained(1, vector(10, 8)))
    assert passive.model.tolist() == [6, 10]
    active.receive(2, [answer])
    assert active.model.tolist() == [7, 2] and (active.model + passive.model).tolist() == [
        2 + 10 + 1,
        4 + 0 + 8,
    ]


def test_a_neighbour_that_does_not_answer_changes_nothing():
    active = made(AdPsgd, NoSettings(), 0)
    active.begin(0, 1)
    active.alarm(active.wake)
    late = message(PAIR_ANSWER, 1, 100, 100)
    assert active.receive(9, [late]) == [] and active.model.tolist() == [2, 4]


@pytest.mark.parametrize("clock", ["lockstep", "virtual"])
@pytest.mark.parametrize("name", ["fedasync", "fedbuff", "adpsgd"])
def test_asynchronous_algorithms_learn_in_both_clocks_and_are_audited(name, clock):
    run = simulate(
        *SPAMBASE,
        "run.nodes=20",
        "run.cycles=25",
        f"run.algorithm={name}",
        f"clock.kind={clock}",
        "results.audit=on",
    )
    accuracy = run.accuracy()
    print(f"{name}, {clock}: {accuracy[[0, 9, 24]].round(3)}")
    assert accuracy[-1] > 0.85 and run.host.end_of_cycle.audited and not run.complaints


def test_the_audit_finds_a_wrong_combination_of_models(monkeypatch):
    right = Mean.combine
    monkeypatch.setattr(
        Mean,
        "combine",
        lambda self, vectors, shares: right(self, vectors, shares) + np.float32(1e-3),
    )
    run = simulate(*drawn.TINY, "run.nodes=4", "run.cycles=2", "run.algorithm=fedasync")
    assert (
        "cycle 1: a combination of 2 models differs from its serial recomputation" in run.complaints
    )


# Partitions.


@pytest.mark.parametrize("name", drawn.ALGORITHM_NAMES)
def test_no_message_crosses_a_partition_until_it_ends(name):
    run = simulate(
        *drawn.TINY, "run.nodes=12", "run.cycles=9", f"run.algorithm={name}", "model.initial=independent", "faults.partition_cut=halves",
        "faults.partition_first_cycle=4", "faults.partition_last_cycle=6",
    )  # fmt: skip
    dropped = run.column("messages_dropped").sum(axis=(1, 2))
    first = 4 if name == "base-k" else 3  # its links of cycle 4 stay within the halves
    assert not dropped[:first].any() and dropped[first] > 0
    assert not dropped[7:].any() and not run.complaints


def test_two_halves_learn_separately_unless_a_bridge_connects_them():
    """Nothing is learnt here, so each group of connected nodes soon has a single model."""

    def models(*more: str) -> list[int]:
        run = simulate(
            *drawn.TINY, "run.nodes=8", "run.cycles=6", "run.algorithm=custom", "topology.name=complete", "rule.name=epidemic",
            "learner.learning_rate=1e-9", "learner.weight_decay=0", "model.initial=independent", *more,
        )  # fmt: skip
        return [len(np.unique(row.loss.round(4))) for row in run.rows]

    cut = ["faults.partition_first_cycle=1", "faults.partition_last_cycle=4"]
    assert models() == [1] * 6
    assert models("faults.partition_cut=halves", *cut) == [2, 2, 2, 2, 1, 1]
    bridged = models("faults.partition_cut=bridge", *cut)
    assert bridged[0] == 3 and bridged[4:] == [1, 1], (
        "two halves and the bridge differ, and later all agree"
    )


def test_a_region_is_disconnected_and_reconnected():
    plan = 'faults.plan=[{kind = "partition", cycle = 3, last_cycle = 4, cut = "region", region = "sa-east-1"}]'
    run = simulate(
        *drawn.TINY,
        "run.nodes=20",
        "run.cycles=6",
        "run.algorithm=epidemic",
        "clock.kind=virtual",
        "network.profile=aws",
        plan,
    )
    links = run.host._transport.clock.links
    inside = np.array([name == "sa-east-1" for name in links.region_names()])
    dropped = run.column("messages_dropped").sum(axis=2)
    assert (
        inside.sum() == 2
        and not dropped[:2].any()
        and dropped[2:4][:, inside].any()
        and not dropped[4].any()
    )
    assert [fault.detail for fault in run.faults] == ["partition 3-4 (sa-east-1 cut off)"]


def test_an_unknown_region_is_rejected(tmp_path):
    plan = 'faults.plan=[{kind = "partition", cut = "region", region = "mars"}]'
    for more, allowed in (
        (["clock.kind=virtual", "network.profile=aws"], "one of af-south-1"),
        ([], "the network has no regions"),
    ):
        done = healmpi("run", "--dry-run", *sets(plan, *more), "-o", "x.h5", cwd=tmp_path)
        assert (
            done.code == 2
            and "region = 'mars' is not allowed" in " ".join(done.err.split())
            and allowed in " ".join(done.err.split())
        )


# Absences.


def test_nodes_are_present_and_absent_for_the_configured_times():
    away = drawn_absences(300.0, 100.0, 100_000, 50, 1)
    share = np.mean([len(away(tick)) / 50 for tick in range(0, 100_000, 50)])
    assert share == pytest.approx(0.25, abs=0.02)
    assert (
        Absences([[5, 9], [0, 2, 7, 8]])(1) == [1]
        and Absences([[5, 9]])(5) == [0]
        and Absences([[5, 9]])(9) == []
    )


@pytest.mark.parametrize("name", ["heal", "gossip", "federated"])
def test_a_node_returns_with_the_state_that_it_had(name, tmp_path):
    (tmp_path / "away.csv").write_text("node,from,to\n5,2.5,5.5\n3,4,5\n")
    run = simulate(
        *drawn.TINY, "run.nodes=10", "run.cycles=9", f"run.algorithm={name}", "clock.kind=virtual", "clock.period_s=1",
        f"compute.availability={tmp_path / 'away.csv'}", "evaluation.every=1", "model.initial=independent",
    )  # fmt: skip
    alive, crc = run.column("alive"), run.column("model_crc32")
    assert (
        alive[:, 5].tolist() == [True] * 3 + [False] * 3 + [True] * 3
        and alive[:, 3].tolist() == [True] * 4 + [False] + [True] * 4
    )
    assert (
        run.column("trained")[3:6, 5].sum() == 0
        and crc[8, 5] != crc[2, 5]
        and not run.column("incarnation").any()
    )


def test_an_invalid_table_of_absences_is_rejected(tmp_path):
    (tmp_path / "away.csv").write_text("7,1,2\n")
    options = sets(
        "run.nodes=5", "clock.kind=virtual", "compute.availability=away.csv", *drawn.TINY
    )
    done = healmpi("run", *options, "-o", "x.h5", cwd=tmp_path)
    assert done.code == 2 and "line 1: the node id must be less than 5" in " ".join(
        done.err.split()
    ), done.err
