"""`Heal.client_weight`: hubs get the true facts of each model, and the global model is their mean."""

import math
from collections import defaultdict
from typing import ClassVar

import numpy as np
import pytest
from support.launch import ROOT
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, check_valid, execute, simulate

from healmpi.algorithms.heal.hub import Hub
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.real_weights import code_of, codes_as_integers
from healmpi.config.configuration import Config
from healmpi.config.protocol.configuration import ProtocolConfig
from healmpi.engine.guard import RunFailed
from healmpi.finished_runs.replay_run import replay
from healmpi.messages import MODEL
from healmpi.network.links import DOWN, Links
from healmpi.node import GroupReport, Train
from healmpi.node.hubs import CONTRIBUTION
from healmpi.settings import UsageError

DATA = [
    "data.dataset=synthetic", "data.samples=600", "data.features=100", "data.partition=dirichlet",
    "model.name=logistic", "run.nodes=12", "results.audit=on",
]  # fmt: skip
SMALL = [*DATA, "run.cycles=6"]
LINKS = ["clock.kind=virtual", "network.profile=uniform", "network.rate_mbit=1"]
RACE = [*DATA, *LINKS, "run.seconds=3"]

HEAL = ["run.algorithm=heal", "elevator.hub_count=3", "run.warmup_cycles=6"]
HEAL_PLUS = ["run.algorithm=heal+", "elevator.hub_count=3"]
GAIA = ["run.algorithm=gaia", "topology.servers=3"]
FEDAVG = ["run.algorithm=fedavg"]
DRAWN = [*FEDAVG, "rule.participation=0.5"]
P2P = "rule.hub_exchange=p2p"
SCAFFOLD = ["rule.control_variates=true", "learner.optimizer=sgd", "learner.momentum=0"]

EXAMPLE = f"{ROOT}/docs/examples/q_fedavg.py:QFedAvg"
Q_FEDAVG = f"rule.factory={EXAMPLE}"
WATCHED = f"rule.factory={__name__}:Watched"


class Watched(Heal):
    """Weighs with the test's formula, and notes what all nodes train and what hubs are told.

    - told: the cycle, the hub and the argument of each call of `client_weight`
    - trainings: by node, the events of its trainings
    - results: by cycle, the results of its hubs
    """

    formula = staticmethod(lambda client: client.samples * client.loss**2)
    told: ClassVar[list] = []
    trainings: ClassVar[dict] = {}
    results: ClassVar[dict] = {}

    def client_weight(self, client):
        self.told.append((self._cycle, self.node, client))
        return self.formula(client)

    def trained(self, event):
        self.trainings[self.node].append(event)
        return super().trained(event)

    def record_update(self, tick, cycle, messages, model=None):
        if self.overlay.is_hub():
            self.results[cycle].append(self.model)
        super().record_update(tick, cycle, messages, model)


@pytest.fixture(autouse=True)
def _nothing_watched():
    Watched.told = []
    Watched.trainings = defaultdict(list)
    Watched.results = defaultdict(list)


def weigh_by(monkeypatch, formula):
    monkeypatch.setattr(Watched, "formula", staticmethod(formula))


def attack(behaviour, victims="nodes=[7]"):
    entry = f'kind="byzantine", behaviour="{behaviour}", {victims}, cycle=2, last_cycle=99'
    return f"faults.plan=[{{{entry}}}]"


def assert_weighted_means():
    """Each global model of a lockstep run is the mean in float64 over the clients of all hubs."""
    assert len(Watched.results) == 6
    for cycle, results in Watched.results.items():
        clients = [client for told_in, _, client in Watched.told if told_in == cycle]
        weights = np.array([Watched.formula(client) for client in clients], np.float64)
        models = np.array([client.model for client in clients], np.float64)
        expected = np.average(models, axis=0, weights=weights / weights.max())
        assert np.abs(expected - models.mean(axis=0)).max() > 1e-4, "the weights must matter"
        for result in results:
            np.testing.assert_allclose(result, expected, rtol=0, atol=1e-6)


# The average.

FORMULAS = {
    "tiny": lambda client: 1e-12 * client.samples * client.loss,
    "huge": lambda client: 1e12 * client.samples * client.loss,
    "from 1e-12 to 1e12": lambda client: 10.0 ** (12 * (client.id % 3 - 1)) * client.samples,
    "below float32": lambda client: 1e-300 * client.samples,
    "above float32": lambda client: 1e300 * client.samples,
    "some zeros": lambda client: client.id % 2 * np.float32(client.loss),
}


@pytest.mark.parametrize("formula", FORMULAS)
@pytest.mark.parametrize(
    "algorithm",
    [HEAL, [*HEAL, P2P], [*GAIA, "rule.hubs_train=true"], DRAWN],
    ids=["heal", "p2p", "gaia", "drawn"],
)
def test_the_global_model_is_the_weighted_mean_over_all_clients(algorithm, formula, monkeypatch):
    weigh_by(monkeypatch, FORMULAS[formula])
    run = simulate(*SMALL, *algorithm, WATCHED)
    check_valid(run)
    assert_weighted_means()
    assert len({hub for _, hub, _ in Watched.told}) == (1 if algorithm is DRAWN else 3)


def test_hubs_get_the_proportions_of_weights_of_any_scale():
    for scale in (1e-310, 1e-12, 1.0, 1e12, 1e307):
        codes = [code_of(scale * weight) for weight in (8, 0, 4, 2)]
        assert codes_as_integers(codes) == pytest.approx((2**30, 0, 2**29, 2**28), rel=1e-3)
    assert codes_as_integers([code_of(math.inf), code_of(5e-324)]) == (2**30, 1)


def test_without_a_positive_weight_there_is_no_average(monkeypatch):
    weigh_by(monkeypatch, lambda client: 0)
    run = simulate(*SMALL, *GAIA, WATCHED)
    check_valid(run)
    assert Watched.told and not Watched.results
    assert not run.of_kinds("messages_out", GLOBAL_MODEL).any()


def test_the_usual_weights_give_the_models_of_fedavg():
    shipped = simulate(*SMALL, *FEDAVG)
    custom = simulate(*SMALL, *FEDAVG, Q_FEDAVG, "rule.options.q=0")
    for node in range(12):
        expected = shipped.nodes[node].rule.model
        np.testing.assert_allclose(custom.nodes[node].rule.model, expected, rtol=0, atol=1e-6)
    # Only the custom rule sends facts: 24 bytes with each of the 11 * 6 models.
    assert CONTRIBUTION not in shipped.config.chosen.kinds
    assert not custom.of_kinds("messages_out", MODEL).any()
    assert custom.column("bytes_out").sum() - shipped.column("bytes_out").sum() == 24 * 11 * 6


# The facts.


@pytest.mark.parametrize("options", [FEDAVG, HEAL, DRAWN, [*GAIA, *SCAFFOLD]], ids=str)
def test_a_hub_is_told_the_true_samples_steps_loss_and_model(options):
    run = simulate(*SMALL, *options, WATCHED, "learner.batch_size=8")
    losses = run.column("train_loss")
    assert len(Watched.told) == run.column("trained").sum()
    for cycle, _, client in Watched.told:
        assert client.loss == pytest.approx(losses[cycle - run.rows[0].cycle, client.id], rel=1e-6)
        assert client.steps == math.ceil(client.samples / 8)
        assert client.age == 0
        assert any(np.array_equal(client.model, one.model) for one in Watched.trainings[client.id])
        assert not client.model.flags.writeable
    samples = {client.id: client.samples for _, _, client in Watched.told}
    assert samples == {node: len(run.learner._shards[node]) for node in samples}


@pytest.mark.parametrize(
    ("restart_from", "ages"), [("state", [0, 0, 2, 0]), ("ask", [0, 0, 1])], ids=["state", "ask"]
)
def test_a_model_is_as_old_as_the_rounds_that_its_client_has_missed(restart_from, ages):
    """Node 7 misses cycles 3 and 4. If it asks for the model of cycle 4, that takes cycle 5."""
    plan = f'faults.plan=[{{cycle=3, nodes=[7], restart_after=2, restart_from="{restart_from}"}}]'
    simulate(*SMALL, *GAIA, WATCHED, plan)
    assert [client.age for _, _, client in Watched.told if client.id == 7] == ages
    assert {client.age for _, _, client in Watched.told if client.id != 7} == {0}


class Dated(Watched):
    """Finds the true age of each model from the global models themselves, with one server."""

    computed: ClassVar[list] = []  # the server's global models
    began_from: ClassVar[dict] = {}  # node and loss -> the place of a model in `computed`, from 1
    ages: ClassVar[list] = []  # as told, and true
    holds = start = 0

    def _watched(self, actions):
        for action in actions:
            if type(action) is Train:
                self.start = self.holds
            elif type(action) is GroupReport and action.weight:
                self.computed.append(self.model.tobytes())
                self.holds = len(self.computed)
        return actions

    def begin(self, tick, cycle):
        return self._watched(super().begin(tick, cycle))

    def alarm(self, tick):
        return self._watched(super().alarm(tick))

    def receive(self, tick, messages):
        return self._watched(super().receive(tick, messages))

    def trained(self, event):
        self.began_from[self.node, event.loss] = self.start
        return self._watched(super().trained(event))

    def record_update(self, tick, cycle, messages, model=None):
        messages = list(messages)
        for message in messages:
            if message.kind == GLOBAL_MODEL:
                self.holds = self.computed.index(message.payload.tobytes()) + 1
        super().record_update(tick, cycle, messages, model)

    def client_weight(self, client):
        self.ages.append((client.age, len(self.computed) - self.began_from[client.id, client.loss]))
        return 1 / (1 + client.age)


@pytest.mark.parametrize(
    "option", ["rule.late=next", "rule.trains_on=true", "rule.trains_ahead=true", DRAWN[1]]
)
def test_a_late_model_is_as_old_as_the_global_models_since_its_training_began(option):
    Dated.computed, Dated.began_from, Dated.ages = [], {}, []
    late = ["rule.quorum=0.5", "compute.profile=phones", "faults.loss_fraction=0.05"]
    simulate(*RACE, *FEDAVG, *late, option, f"rule.factory={__name__}:Dated")
    told, true = zip(*Dated.ages, strict=True)
    assert told == true and len(set(true)) > 1


def test_with_overlapping_rounds_most_models_are_one_round_old():
    run = simulate(*RACE, *HEAL_PLUS, WATCHED)
    assert run.complaints == [] and run.accuracy()[-1] > 0.7
    assert any(client.id == hub for _, hub, client in Watched.told)
    assert np.median([client.age for _, _, client in Watched.told]) == 1


# Codecs, clocks, ranks and checkpoints.


@pytest.mark.parametrize("codec", ["int8", "int2"])
@pytest.mark.parametrize(
    "options",
    [[*SMALL, *HEAL], [*SMALL, *HEAL, P2P], [*SMALL, *DRAWN], [*RACE, *HEAL_PLUS]],
    ids=["heal", "p2p", "drawn", "heal+"],
)
def test_a_codec_rounds_the_model_but_not_the_facts(options, codec):
    run = simulate(*options, WATCHED, f"rule.codec={codec}", "faults.loss_fraction=0.1")
    assert run.complaints == [] and len(Watched.told) > 20
    for _, _, client in Watched.told:
        event = {one.loss: one for one in Watched.trainings[client.id]}[client.loss]
        assert client.steps == event.steps and client.model.shape == event.model.shape
    sent = run.of_kinds("bytes_out", CONTRIBUTION).sum()
    assert sent < 0.75 * event.model.nbytes * run.of_kinds("messages_out", CONTRIBUTION).sum()


CRASHES = 'faults.plan=[{cycle=2, nodes=[7], restart_after=2}, {cycle=3, hubs="one"}]'
RUNS = [
    [*SMALL, *HEAL, Q_FEDAVG, "rule.fanout=2", "faults.loss_fraction=0.1", CRASHES],
    [*SMALL, *GAIA, Q_FEDAVG, P2P, "rule.codec=int8"],
    [*RACE, *DRAWN, Q_FEDAVG, "rule.quorum=0.5", "rule.codec=int2", "run.seconds=1"],
    [*RACE, *HEAL_PLUS, Q_FEDAVG, "rule.codec=int2", CRASHES, "run.seconds=1.5"],
]


@pytest.mark.mpi
def test_two_ranks_give_the_same_bits_as_one(tmp_path):
    for run, on_ranks in zip(RUNS, bits_on_ranks("openmpi", 2, RUNS, tmp_path), strict=True):
        assert_same(bits(run), on_ranks, str(run))


@pytest.mark.parametrize("run", RUNS, ids=["heal", "p2p", "drawn", "heal+"])
def test_a_resumed_run_gives_the_same_bits(run, monkeypatch):
    weigh_by(monkeypatch, lambda client: client.loss * client.steps / (1 + client.age))
    run = [WATCHED if option == Q_FEDAVG else option for option in run]
    whole = bits(run)
    assert len(whole["cycle"]) > 4
    assert_same(whole, bits(run, stops=[2, 3, 4, 5, 8, 9]), str(run))


def test_a_run_in_real_time_is_weighted_and_can_be_replayed(tmp_path):
    timing = ["clock.kind=realtime", "clock.period_s=0.2", "clock.slack_ms=600000"]
    path = execute([*SMALL, *FEDAVG, *timing, WATCHED], tmp_path / "run.h5")
    losses = [client.loss for _, _, client in Watched.told]
    Watched.told = []
    assert replay(path).good
    assert losses and losses == [client.loss for _, _, client in Watched.told]


def test_a_server_receives_weighted_models_at_its_own_rate(monkeypatch):
    seconds = []
    through = Links._through

    def noted(links, way, node, tick, takes):
        if (way, node) == (DOWN, 0):
            seconds.append(takes / 1e6)
        return through(links, way, node, tick, takes)

    monkeypatch.setattr(Links, "_through", noted)
    simulate(*SMALL, *LINKS, *FEDAVG, Q_FEDAVG, "network.server_mbit=800", "network.model_mb=0.1")
    assert seconds and seconds == pytest.approx([0.001] * len(seconds), rel=0.01)


# Attacks and the audit.


def test_a_model_that_is_not_a_number_is_left_out_before_the_call():
    run = simulate(*SMALL, *GAIA, WATCHED, attack("nan"))
    assert run.complaints == []
    assert [cycle for cycle, _, client in Watched.told if client.id == 7] == [1]
    assert_weighted_means()


def test_a_model_whose_loss_is_not_a_number_is_left_out_before_the_call(monkeypatch):
    trained = Watched.trained

    def diverged(rule, event):
        return trained(rule, event._replace(loss=math.nan) if rule.node in (0, 7) else event)

    monkeypatch.setattr(Watched, "trained", diverged)
    run = simulate(*SMALL, *FEDAVG, WATCHED)
    check_valid(run)
    assert {client.id for _, _, client in Watched.told} == set(range(12)) - {0, 7}
    assert_weighted_means()
    assert np.array_equal(run.nodes[7].rule.model, run.nodes[8].rule.model), "it gets its answer"


def test_a_heavy_client_claims_the_most_samples():
    run = simulate(*SMALL, *FEDAVG, WATCHED, attack("heavy"))
    assert run.complaints == []
    assert [client.samples for _, _, client in Watched.told if client.id == 7][1:] == [
        2**31 - 1
    ] * 5


def test_a_client_that_sends_everywhere_is_weighed_by_all_hubs():
    simulate(*SMALL, *HEAL, WATCHED, attack("everywhere", "fraction=0.25"))
    last, _, _ = Watched.told[-1]
    clients = [client.id for cycle, _, client in Watched.told if cycle == last]
    assert max(map(clients.count, clients)) == 3


@pytest.mark.parametrize("exchange", ["group", "p2p"])
@pytest.mark.parametrize("behaviour", ["heavy", "poison", "sign_flip"])
def test_the_averages_of_honest_hubs_pass_the_audit_under_attack(behaviour, exchange):
    attacked = attack(behaviour, "nodes=[1, 7]")
    run = simulate(*SMALL, *GAIA, Q_FEDAVG, attacked, f"rule.hub_exchange={exchange}")
    assert run.host.end_of_cycle.audited and run.complaints == []


class TemperedHub(Hub):
    def collect(self, tick, message):
        return super().collect(tick, message._replace(number=math.isqrt(message.number)))


class Tempered(Heal):
    hub_class = TemperedHub


def test_a_custom_hub_may_change_the_weights_of_its_clients():
    check_valid(simulate(*SMALL, *FEDAVG, f"rule.factory={__name__}:Tempered"))


def test_the_shipped_hub_may_not(monkeypatch):
    monkeypatch.setattr(Heal, "hub_class", TemperedHub)
    assert "differs from its serial recomputation" in simulate(*SMALL, *FEDAVG).complaints[0]


def test_the_audit_notices_hubs_that_average_with_other_weights_than_they_reported(monkeypatch):
    target = "healmpi.algorithms.heal.hub_averaging.codes_as_integers"
    monkeypatch.setattr(target, lambda codes: (1,) * len(codes))
    assert "has weight 1 here" in simulate(*SMALL, *GAIA, Q_FEDAVG).complaints[0]


# Refusals.


@pytest.mark.parametrize(
    "weight",
    [-1e-9, math.nan, math.inf, 10**400, None, "1", 1j, np.ones(1)],
    ids=lambda one: f"{one!r:.9}",
)
def test_a_wrong_weight_ends_the_run_with_a_sentence(weight, monkeypatch):
    weigh_by(monkeypatch, lambda client: weight)
    words = "client_weight returned .* for node 0 .* expected a finite number of at least 0"
    with pytest.raises(RunFailed, match=words):
        simulate(*SMALL, *FEDAVG, WATCHED)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["privacy.unit=sample", "privacy.noise=1"], "privacy.unit.*client_weight.*not private"),
        (["ledger.kind=log"], "ledger.kind.*a subclass may have changed"),
    ],
    ids=["privacy", "ledger"],
)
def test_a_run_refuses_what_cannot_go_with_custom_weights(options, words):
    with pytest.raises(UsageError, match=words):
        Config.load(None, [*SMALL, *HEAL, Q_FEDAVG, *options]).resolve()


def test_a_peer_refuses_custom_weights():
    with pytest.raises(UsageError, match="a Peer does not know your loss"):
        ProtocolConfig.resolved({"rule": {"factory": EXAMPLE}}, None)
