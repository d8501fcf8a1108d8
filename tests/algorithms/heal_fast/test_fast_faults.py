"""heal-fast recovers from faults, keeps its bits, and refuses what it cannot do."""

from unittest import mock

import numpy as np
import pytest
from support.launch import mpirun, run_command, sets
from support.results.compare import assert_same, assert_same_on_ranks, tables
from support.runs import drawn
from support.runs.simulate import (
    Interruption,
    bits,
    check_valid,
    execute,
    simulate,
    simulate_config,
    until,
)

from healmpi.algorithms.heal_fast import notes
from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.algorithms.heal_fast.hub import Hub, Waits
from healmpi.algorithms.heal_fast.marks import MOST_ROWS
from healmpi.algorithms.heal_fast.notes import GLOBAL_SLICE, SLICE, Label, Receipt
from healmpi.algorithms.heal_fast.probes import Probes
from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.config.configuration import Config
from healmpi.messages import HEADER_BYTES, Message, values_in
from healmpi.network.links import Links
from healmpi.network.profiles import alike
from healmpi.settings import UsageError

FAST = (*drawn.TINY, "run.algorithm=heal-fast", "data.features=30", "run.nodes=12")
TIMED = (
    *("clock.kind=virtual", "compute.profile=uniform", "compute.sample_ms=100"),
    *("learner.local_steps=1", "learner.batch_size=10", "data.samples=600"),
)
"""A training takes a second."""


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


@pytest.mark.parametrize(("network", "point"), [("lan", "start"), ("aws", "after_send")])
def test_after_the_death_of_all_hubs_a_global_model_takes_one_timeout_and_one_round(
    network, point, monkeypatch
):
    """The timeout: until the next pulse, four hops for it and its copies, five for the election."""
    updates, record = [], HealFast.record_update

    def counted(rule, tick, cycle, answers, model):
        updates.append((rule.node, answers[0].tick, tick))
        record(rule, tick, cycle, answers, model)

    monkeypatch.setattr(HealFast, "record_update", counted)
    crash = plan({"kind": "crash", "cycle": 6, "hubs": "all", "point": point})
    links = f"network.profile={network}", "network.model_mb=1"
    run = simulate(*FAST, *TIMED, *links, "run.nodes=30", "run.cycles=10", crash)
    left, died = np.flatnonzero(run.column("alive")[-1]), max(row.tick for row in run.faults)
    assert len(left) == 30 - run.column("is_hub")[4].sum() < 30
    took = max(
        min(tick for one, sent, tick in updates if one == node and sent > died) - died
        for node in left
    )
    begun = np.round(run.column("time_s") * 1e6)
    timeout = begun[begun >= died][0] - died + 9 * run.nodes[left[0]].rule.pace.hop
    usual = np.diff([tick for one, _, tick in updates if one == left[0] and tick < died]).max()
    print(f"{took / 1e6:.2f} s; a timeout is {timeout / 1e6:.2f} s, a round {usual / 1e6:.2f} s")
    assert took <= timeout + usual


@pytest.mark.parametrize("source", ["state", "ask"])
def test_learning_goes_on_after_all_nodes_have_restarted(source):
    crash = {"kind": "crash", "cycle": 3, "fraction": 1.0, "restart_after": 3}
    run = simulate(*FAST, "run.cycles=13", plan(crash | {"restart_from": source}))
    check_valid(run)
    crc = run.column("model_crc32")
    assert run.column("trained")[-1].all() and len({*crc[-1]}) == 1 and crc[-1, 0] != crc[-2, 0]


@pytest.mark.parametrize(("behaviour", "sign"), [("poison", 1), ("equivocate", -1)])
def test_a_byzantine_hub_goes_on_attacking_when_its_slice_changes(behaviour, sign):
    """Poison pushes a model back. Equivocation pushes that of an odd node ahead."""
    crash = {"kind": "crash", "cycle": 4, "nodes": [1, 2, *range(4, 12)]}
    attack = {
        "kind": "byzantine",
        "cycle": 2,
        "last_cycle": 9,
        "nodes": [0],
        "behaviour": behaviour,
    }
    few = "topology.most_hubs=3", "run.cycles=9"
    brief = simulate(*FAST, *few, plan(crash, attack | {"last_cycle": 3}))
    run = simulate(*FAST, *few, plan(crash, attack))
    hubs = (run.column("is_hub") & run.column("alive")).sum(axis=1)
    assert hubs[2] > hubs[-1] and run.nodes[0].rule._exchange._hub.span
    added_loss = run.column("loss")[:, 3] - brief.column("loss")[:, 3]
    assert not added_loss[:3].any()
    assert 0.05 < sign * added_loss[-1] < 0.2


def attack(behaviour: str) -> str:
    return plan({"kind": "byzantine", "nodes": [0], "behaviour": behaviour})


@pytest.mark.parametrize(
    ("option", "named"),
    [
        ("ledger.kind=log", "ledger.kind"),
        ("rule.codec=topk", "rule.codec"),
        ("rule.outer=adam", "rule.outer"),
        ("rule.participation=0.5", "rule.participation"),
        ("rule.hub_average=median", "rule.hub_average"),
        ("elevator.lift_cycle=3", "elevator.lift_cycle"),
        *(
            (attack(one), "faults.plan.behaviour")
            for one in ("collude", "silent", "heavy", "everywhere", "poison_hubs", "alie")
        ),
    ],
)
def test_what_would_have_no_effect_is_refused(option, named):
    with pytest.raises(UsageError, match=f"^{named} = "):
        Config.load(None, [*FAST, option]).resolve(1)


# The same bits.

FAULTS = plan(
    {"kind": "crash", "cycle": 3, "hubs": "all", "point": "after_send", "restart_after": 2},
    {"kind": "churn", "cycle": 5, "last_cycle": 6, "fraction": 0.2},
    {"kind": "loss", "cycle": 2, "last_cycle": 8, "fraction": 0.05},
)
HARD = [*FAST, "run.cycles=9", "rule.outer=nesterov", FAULTS]
RUNS = [
    HARD,
    [*HARD, *TIMED, "network.profile=phones", "network.model_mb=0.5", "clock.period_s=1"],
    [*HARD, *TIMED, "network.profile=aws", "rule.longest_wait=0", "clock.phases=random"],
    *(drawn.restarting(number, "heal-fast") for number in range(3)),
]
STOPS = (2, 4, 6)


@pytest.fixture(scope="module")
def expected() -> list[dict]:
    return [bits(run) for run in RUNS]


def test_a_run_that_is_stopped_in_mid_round_resumes_with_the_same_bits(expected):
    stopped = simulate_config(Config.load(None, RUNS[1]).resolve(1), saver=Interruption(4))
    assert any(node.rule._exchange.awaited for node in stopped.nodes.values()), (
        "rounds outlast cycles"
    )
    for run, whole in zip(RUNS, expected, strict=True):
        assert_same(whole, bits(run, stops=STOPS), str(run))


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_runs_with_faults_have_the_same_bits_on_several_ranks(flavour, ranks, expected, tmp_path):
    assert assert_same_on_ranks(flavour, ranks, RUNS, expected, tmp_path)


@pytest.mark.mpi
def test_a_run_resumes_in_mid_round_on_other_ranks(tmp_path):
    whole, path = execute(RUNS[1], tmp_path / "whole.h5"), tmp_path / "x.h5"
    until(RUNS[1], path, 4)
    command = ["-m", "mpi4py", "-m", "healmpi", "run", *sets(*RUNS[1]), "-o", path, "--resume"]
    done = run_command([*mpirun("openmpi", 3), *command], tmp_path)
    assert done.code == 0, done.err
    assert_same(tables(whole), tables(path), "resumed")


# Frequent faults.

UNQUIET = (
    *(*FAST, *TIMED, "data.features=2000", "run.cycles=80", "clock.period_s=0.5"),
    *("network.profile=phones", "network.model_mb=4", "rule.codec=int8", "evaluation.every=80"),
    plan({"mtbf_s": 2.0, "restart_after_s": 6.0}),
)


def test_rounded_copies_keep_the_gain_of_a_codec_under_frequent_faults(monkeypatch):
    lengths = {}
    send = Links.send

    def measured(links, tick, message):
        if message.kind in lengths:
            lengths[message.kind].append(len(values_in(message)))
        return send(links, tick, message)

    monkeypatch.setattr(Links, "send", measured)
    ratios = {}
    for is_exact in "true", "false":
        lengths.update({GLOBAL_SLICE: [], SLICE: []})
        simulate(*UNQUIET, f"rule.exact_copies={is_exact}")
        ratios[is_exact] = np.mean(lengths[GLOBAL_SLICE]) / np.mean(lengths[SLICE])
    assert ratios["false"] < 1.1 and ratios["true"] > 1.25


def test_a_node_sends_few_messages_without_a_model_however_many_hubs_there_are():
    links = "network.profile=uniform", "network.rate_mbit=30", "network.model_mb=2"
    run = simulate(*FAST, *TIMED, *links, "run.nodes=24", "run.cycles=8", "clock.period_s=3")
    assert run.column("is_hub")[-1].sum() >= 12
    with_model = run.of_kinds("messages_out", SLICE, GLOBAL_SLICE)[4:].sum()
    without = run.column("messages_out")[4:].sum() - with_model
    assert with_model > 4 * 24 * 20 and without < 4 * 24 * 3


def test_a_receipt_takes_its_own_bytes_on_a_link_that_makes_models_larger():
    network = alike(latency_ms=0.0, jitter_ms=0.0, rate_mbit=8.0)
    links = Links(network, nodes=2, seed=0, float_bytes=400)
    payload = notes.with_receipt(np.zeros(100, np.float32), (1,) * 50)
    due, _ = links.send(0, Message(GLOBAL_SLICE, 0, 1, 1, 0, payload, 50))
    assert due - links.longest() == HEADER_BYTES + 100 * 400 + 50 * 4, "a byte takes a microsecond"


def test_the_rounding_of_copies_does_not_add_up_in_the_hubs():
    options = *FAST, "run.cycles=30", "learner.optimizer=sgd", "learner.learning_rate=0.002"
    exact = simulate(*options).host.result(True).models
    rounded = simulate(*options, "rule.codec=int8", "rule.exact_copies=false")
    error = np.abs(rounded.host.result(True).models - exact).max()
    assert 0 < error < 1.2 * np.abs(exact).max() / 127


def test_a_new_hub_takes_each_copy_that_it_has_asked_for_and_that_arrives(monkeypatch):
    ignored = []
    use_slice = Exchange._use_slice

    def watched(exchange, tick, message):
        hub = exchange._hub
        is_awaited = message.source in hub._wanted
        is_copy = is_awaited and len(values_in(message)) == hub.span[1] - hub.span[0]
        use_slice(exchange, tick, message)
        if is_copy:
            ignored.append(message.source in hub._wanted)

    monkeypatch.setattr(Exchange, "_use_slice", watched)
    for seed in 1, 2, 3:
        simulate(*UNQUIET, "rule.exact_copies=false", f"run.seed={seed}")
    assert len(ignored) >= 10 and not any(ignored)


def test_a_piece_is_not_timed_by_the_notice_of_a_lost_one():
    receiver = Probes(0, 640)
    old_notice, _ = Probes(1, 640).begin_cycle(0, 1, [0])
    notice, piece = Probes(1, 640).begin_cycle(10_000, 11, [0])
    receiver.handle(5, old_notice)
    assert receiver.handle(10_007, piece) == []
    receiver.handle(10_005, notice)
    assert receiver.handle(10_007, piece)[0].payload == (1, 2)


@pytest.mark.parametrize(
    ("delays", "model_ticks"), [((10, 0, 30), 640), ((1, 20, 30), 640), ((0, 0, 0), 0)]
)
def test_no_restarting_or_near_peer_makes_a_link_seem_fast(delays, model_ticks):
    sender = Probes(0, 640)
    sent = sender.begin_cycle(0, 1, [1, 2, 3])
    for notice, piece, delay in zip(sent[:3], sent[3:], delays, strict=True):
        receiver = Probes(piece.target, 640)
        receiver.handle(5, notice)
        (echo,) = receiver.handle(5 + delay, piece)
        sender.handle(50, echo)
    assert sender.up == model_ticks


@pytest.mark.parametrize(("away_s", "is_at_work"), [(4, True), (16, False)])
def test_hubs_that_return_soon_train_at_once_and_others_fetch_the_model(away_s, is_at_work):
    crash = plan({"hubs": "all", "at_s": 6.0, "restart_after_s": float(away_s)})
    run = simulate(*UNQUIET, "run.cycles=50", crash)
    alive = run.column("alive").astype(bool)
    away = ~alive.all(axis=0)
    back = np.flatnonzero(~alive.all(axis=1))[-1] + 1
    has_trained = run.column("trained")[back : back + 3, away].any(axis=0)
    assert away.sum() >= 8
    assert has_trained.all() == is_at_work


def test_newcomers_do_not_fill_the_queues_of_overrated_hubs(monkeypatch):
    """Each of two hubs needs a second for one slice, and all take it for a hundredth of that."""
    monkeypatch.setattr(Probes, "cost", 80_000)
    links = "network.profile=uniform", "network.rate_mbit=4", "topology.most_hubs=2"
    crash = plan({"nodes": [*range(3, 12)], "cycle": 1, "restart_after": 40})
    run = simulate(*UNQUIET, *links, "rule.exact_copies=false", "run.cycles=120", crash)
    assert run.column("trained")[40:, 3:].any(axis=0).all()


def test_a_hub_with_packed_receipts_tells_a_refused_client_that_it_has_nothing_of_it():
    """The last client builds on a change that an earlier hub had. It would be refused for ever."""
    span = (0, 4)
    clients = MOST_ROWS + 2
    start = Receipt(*span, notes.FIRST_VERSION, 0, 0, marks=())
    copy = mock.Mock(trained=4, coast=None, dealt=np.zeros(4, np.float32))
    copy.receipt.return_value = start
    copy.state_of.return_value = notes.State(start.version)
    average = mock.Mock(sift=lambda vectors: (vectors[0] if vectors else None, vectors))
    hub = Hub(0, clients, None, average)
    waits = Waits(1, 1, 1)
    hub.serve(0, span, copy, waits)
    for client in range(clients):
        builds_on = 7 if client == clients - 1 else 0
        label = Label(8, False, notes.place_of(span), notes.checksum(((*span, builds_on),)))
        assert hub.collect(client, label.as_number(), np.ones(4, np.float32))
        hub.owe(client, 1)
    hub.expect(5, clients, waits)
    answer = hub.answers(5, clients, 0)[-1]
    assert (answer.client, answer.refused) == (clients - 1, 8)
    assert Receipt.of(answer.receipt).marks_of(answer.client) == ((*span, 0),)
