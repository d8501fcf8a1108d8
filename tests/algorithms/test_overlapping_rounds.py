"""`rule.trains_ahead`: whole races in which clients send an update before they have their answer."""

import random
from collections import Counter, defaultdict

import h5py
import numpy as np
import pytest
from support.checkout import ROOT
from support.clocks import realtime_runs
from support.ledger import ledger_runs
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import Simulated, bits, execute, simulate

from healmpi.algorithms.codecs.steps import Steps
from healmpi.algorithms.heal.global_models import GlobalModels
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.heal.rule import Heal
from healmpi.faults.boundary import FaultBoundary
from healmpi.learning.learners.serial import SerialLearner
from healmpi.messages import MODEL, Message

RACE = [
    "data.dataset=synthetic", "data.samples=400", "data.features=300", "data.classes=10",
    "model.name=logistic", "learner.kind=serial", "learner.optimizer=sgd", "learner.local_steps=2",
    "run.nodes=8", "clock.kind=simulated", "network.profile=uniform", "network.rate_mbit=30",
    "network.latency_ms=25", "network.model_mb=16", "evaluation.every_s=1000",
]  # fmt: skip
"""The model has 3010 weights, and links limit the rounds with any codec."""

SERVER = [*RACE, "run.algorithm=federated-standby"]
HUBS = [*RACE, "run.algorithm=heal+", "elevator.hub_count=2"]
BOTH = pytest.mark.parametrize("algorithm", [SERVER, HUBS], ids=["server", "hubs"])

SHORT = ["network.model_mb=2", "run.seconds=40"]
"""About a dozen rounds of a server."""

SLOW_LEARNING = ["data.samples=1200", "data.noise=8", "learner.learning_rate=0.003"]
"""The loss falls from round to round, and for longer than any run here."""


@pytest.fixture
def global_models(monkeypatch) -> dict[GlobalModels, list[np.ndarray]]:
    """The global models that each node has had, in order."""
    of_nodes: dict[GlobalModels, list[np.ndarray]] = {}
    add = GlobalModels.add

    def add_and_note(self, name, model):
        of_nodes.setdefault(self, []).append(model)
        add(self, name, model)

    monkeypatch.setattr(GlobalModels, "add", add_and_note)
    return of_nodes


def train_by(monkeypatch, update_of) -> None:
    """Let each training add `update_of(job)` to its model."""
    train = SerialLearner.train

    def train_as_given(self, jobs):
        results = []
        for job, result in zip(jobs, train(self, jobs), strict=True):
            model = job.model + update_of(job)
            model.flags.writeable = False
            results.append(result._replace(model=model))
        return results

    monkeypatch.setattr(SerialLearner, "train", train_as_given)


def mark_trainings(monkeypatch) -> list[int]:
    """Let the k-th training add 1 to the k-th weight. Returns the list of their nodes."""
    trainers = []

    def update_of(job):
        update = np.zeros_like(job.model)
        update[len(trainers)] = 1
        trainers.append(job.node)
        return update

    train_by(monkeypatch, update_of)
    return trainers


@BOTH
def test_a_round_adds_the_mean_of_one_new_update_of_each_node(
    algorithm, monkeypatch, global_models
):
    trainers = mark_trainings(monkeypatch)
    run = simulate(*algorithm, "network.model_mb=2", "run.seconds=60")
    hub = next(node for node in run.nodes.values() if node.is_hub)
    steps = np.diff(global_models[hub.rule.global_models], axis=0)
    assert len(steps) >= 12
    counted = np.abs(steps) > 1e-5
    assert counted.sum(axis=0).max() == 1, "no update enters two rounds"
    for step, entered in zip(steps[4:], counted[4:], strict=True):
        assert sorted(trainers[place] for place in np.flatnonzero(entered)) == list(range(8))
        assert step[entered] == pytest.approx(1 / 8, abs=1e-5)


@pytest.mark.parametrize("codec", ["int2", "topk"])
def test_a_server_does_not_take_its_own_rounding_errors_for_updates(
    codec, monkeypatch, global_models
):
    # Clients train without an effect, so each round adds an eighth of the server's update.
    update = np.random.default_rng(1).normal(0, 0.01, 3010).astype(np.float32)
    train_by(monkeypatch, lambda job: update if job.node == 0 else 0 * update)
    run = simulate(*SERVER, f"rule.codec={codec}", "run.seconds=60")
    steps = np.diff(global_models[run.nodes[0].rule.global_models], axis=0)
    assert len(steps) >= 20
    errors = np.linalg.norm(steps[-10:] - update / 8, axis=1)
    assert errors.max() < 0.01 * np.linalg.norm(update / 8)


def test_a_server_with_topk_and_an_outer_optimizer_learns_faster_than_one_that_waits():
    outer = [
        *SERVER, "data.samples=1200", "data.noise=8", "learner.learning_rate=0.003",
        "rule.outer=nesterov", "rule.outer_rate=0.7", "rule.outer_momentum=0.8", "run.seconds=100",
    ]  # fmt: skip
    overlapping = simulate(*outer, "rule.codec=topk")
    waiting = simulate(*outer, "rule.codec=topk", "rule.trains_ahead=false")
    assert np.nanmean(overlapping.rows[-1].loss) < np.nanmean(waiting.rows[-1].loss) < np.log(10)


@pytest.mark.parametrize("codec", ["none", "int2"])
@BOTH
def test_a_race_that_is_stopped_resumes_to_the_same_bits(algorithm, codec):
    megabytes = 2 if codec == "none" else 16
    race = [*algorithm, f"rule.codec={codec}", f"network.model_mb={megabytes}", "run.seconds=25"]
    whole = bits(race)
    stops = sorted(random.Random(1).sample(range(1, len(whole["cycle"])), 6))
    assert_same(bits(race, stops=stops), whole, f"stops after {stops}")


# Models under way.


def lose(monkeypatch, kind, client: int, number: int) -> None:
    """Lose the client's `number`-th message of this kind, after the codec has packed it."""
    seen = []
    init = FaultBoundary.__init__

    def init_with_a_loss(self, *given, **named):
        init(self, *given, **named)
        act = self._transport.act

        def is_lost(action) -> bool:
            if type(action) is not Message or action.kind != kind or client not in action[1:3]:
                return False
            seen.append(action)
            return len(seen) == number

        self._transport.act = lambda node, tick, actions: act(
            node, tick, [action for action in actions if not is_lost(action)]
        )

    monkeypatch.setattr(FaultBoundary, "__init__", init_with_a_loss)


def a_client(run: Simulated) -> int:
    """Return a node that has never been a hub."""
    return int(np.flatnonzero(~run.column("is_hub").any(axis=0))[-1])


def figures(options, folder) -> dict[str, float]:
    """Return the summary of a run, which must be VALID."""
    with h5py.File(execute(options, folder / "run.h5")) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
        return {name: float(value[()]) for name, value in file["summary"].items()}


@BOTH
@pytest.mark.parametrize(("ahead", "most"), [("true", 2), ("false", 1)])
def test_a_client_has_two_models_under_way_and_no_more(algorithm, ahead, most, monkeypatch):
    under_way: dict[int, set[int]] = defaultdict(set)  # the cycles of each client's models
    counts = []
    act, receive = FaultBoundary.act, Heal.receive

    def act_and_count(self, node, tick, actions):
        for action in actions:
            if type(action) is Message and action.kind == MODEL:
                under_way[node].add(action.cycle)
                counts.append(len(under_way[node]))
        return act(self, node, tick, actions)

    def receive_and_count(self, tick, messages):
        # An answer also ends the wait for an earlier model.
        answered = max((one.cycle for one in messages if one.kind == GLOBAL_MODEL), default=0)
        under_way[self.node] = {cycle for cycle in under_way[self.node] if cycle > answered}
        return receive(self, tick, messages)

    monkeypatch.setattr(FaultBoundary, "act", act_and_count)
    monkeypatch.setattr(Heal, "receive", receive_and_count)
    simulate(*algorithm, *SHORT, f"rule.trains_ahead={ahead}")
    assert max(counts) == most
    assert counts.count(most) > len(counts) / 2


@BOTH
@pytest.mark.parametrize("kind", [MODEL, GLOBAL_MODEL], ids=["model", "answer"])
def test_a_lost_message_costs_at_most_one_update_and_repeats_none(
    algorithm, kind, monkeypatch, global_models
):
    client = a_client(simulate(*algorithm, *SHORT))
    trainers = mark_trainings(monkeypatch)
    lose(monkeypatch, kind, client, 6)
    run = simulate(*algorithm, *SHORT, "run.seconds=70")
    hub = next(node for node in run.nodes.values() if node.is_hub)
    models = global_models[hub.rule.global_models]
    total = models[-1] - models[3]
    of_client = total[np.flatnonzero(np.array(trainers) == client)][4:-3]
    assert len(of_client) >= 8
    assert (np.abs(of_client) < 1e-5).sum() == (1 if kind == MODEL else 0)
    assert of_client.max() <= 1 / 7 + 1e-5  # a round may lack one of the eight nodes


@BOTH
def test_with_int2_an_answer_has_one_step_if_nothing_is_lost(algorithm, monkeypatch):
    steps = []
    split = Steps.split

    def split_and_count(self, packed):
        steps.append(len(split(self, packed)))
        return split(self, packed)

    monkeypatch.setattr(Steps, "split", split_and_count)
    run = simulate(*algorithm, "rule.codec=int2", "run.seconds=50")
    assert len(steps) >= 100
    assert set(steps) == {1}
    # A step of 3010 weights with 2 bits has 753 bytes, and some scales.
    late = slice(len(run.rows) // 2, None)
    answers = run.of_kinds("messages_out", GLOBAL_MODEL)[late].sum()
    assert 753 < run.of_kinds("bytes_out", GLOBAL_MODEL)[late].sum() / answers < 1000


@BOTH
@pytest.mark.parametrize("kind", [MODEL, GLOBAL_MODEL], ids=["model", "answer"])
def test_with_int2_a_client_soon_has_the_global_model_again_after_a_loss(
    algorithm, kind, monkeypatch, global_models
):
    race = [*algorithm, "rule.codec=int2", "run.seconds=40"]
    whole = simulate(*race)
    client = a_client(whole)
    lose(monkeypatch, kind, client, 6)
    run = simulate(*race)
    had, has = (global_models[one.nodes[client].rule.global_models] for one in (whole, run))
    assert len(had) - 4 <= len(has) <= len(had)
    of_others = [
        model.tobytes()
        for other, node in run.nodes.items()
        if other != client
        for model in global_models[node.rule.global_models]
    ]
    assert all(model.tobytes() in of_others for model in has[:-1])


@BOTH
@pytest.mark.parametrize("more", ["network.loss=0", "network.loss=0.05", "network.profile=phones"])
def test_no_queue_grows(algorithm, more):
    if "phones" in more:
        algorithm = [option for option in algorithm if not option.startswith("network.")]
    run = simulate(*algorithm, more, "network.model_mb=2", "run.seconds=180", "data.features=4")
    sent, received, dropped = (
        run.of_kinds(table, MODEL, GLOBAL_MODEL).sum(axis=(1, 2))
        for table in ("messages_out", "messages_in", "messages_dropped")
    )
    pending = np.cumsum(sent - received - dropped)
    assert len(pending) >= 40
    assert 7 < pending.max() <= 4 * 7  # two for each client, and two that it has given up
    assert pending[-len(pending) // 4 :].min() <= 2 * 7


@BOTH
def test_nearly_all_steps_are_kept_unless_messages_are_lost(algorithm, tmp_path):
    race = [*algorithm, *SHORT, "run.seconds=90", "data.features=4"]
    (tmp_path / "lossy").mkdir()
    assert 0.98 <= figures(race, tmp_path)["kept_share"] <= 1
    # With loss, hubs also miss each other, and whole rounds of their clients go unanswered.
    assert 0.8 <= figures([*race, "network.loss=0.05"], tmp_path / "lossy")["kept_share"] <= 0.97


# Faults.

OUTER = ["rule.outer=nesterov", "rule.outer_rate=0.7", "rule.outer_momentum=0.5"]
FAULTS = {
    "crash": "{at_s=20, hubs='one'}",
    "crash of all hubs": "{at_s=20, hubs='all'}",
    "restart": "{at_s=20, hubs='all', restart_after_s=5}",
    "restart without state": "{at_s=20, hubs='one', restart_after_s=5, restart_from='ask'}",
    "partition": "{kind='partition', at_s=15, until_s=35}",
    "lone survivor": "{at_s=20, nodes=[0, 1, 2, 3, 4, 5, 6]}",
}


@BOTH
@pytest.mark.parametrize("more", [[], OUTER, ["rule.codec=int2"]], ids=["plain", "outer", "int2"])
@pytest.mark.parametrize("fault", FAULTS)
def test_all_live_nodes_go_on_learning_after_a_fault(fault, more, algorithm):
    megabytes = 4 if "rule.codec=int2" in more else 2
    race = [f"network.model_mb={megabytes}", "run.seconds=75", "evaluation.every_s=15"]
    run = simulate(*algorithm, *SLOW_LEARNING, *race, *more, f"faults.plan=[{FAULTS[fault]}]")
    alive = run.rows[-1].alive
    losses = run.column("loss")[:, alive]
    losses = losses[np.isfinite(losses).all(axis=1)]
    assert run.faults or fault == "partition"
    assert (losses[-1] < losses[-3]).all()
    assert (losses[-1] < losses[0]).all()


@BOTH
@pytest.mark.parametrize("more", [[], OUTER, ["rule.codec=int4"]], ids=["plain", "outer", "int4"])
def test_no_variance_of_a_batch_normalization_becomes_negative(algorithm, more, monkeypatch):
    starts = []
    train = SerialLearner.train

    def train_and_note(self, jobs):
        starts.extend(job.model for job in jobs)
        return train(self, jobs)

    monkeypatch.setattr(SerialLearner, "train", train_and_note)
    watchful = ["model.name=custom", "model.factory=test_buffers:Watchful", "network.loss=0.05"]
    run = simulate(*algorithm, *SHORT, *watchful, *more)
    assert len(starts) >= 40
    variances = np.array([*starts, *(node.model for node in run.nodes.values())])[:, -4:]
    assert 0 < variances.min() < 0.01  # they begin at 1


@BOTH
@pytest.mark.parametrize("behaviour", ["sign_flip", "noise"])
def test_an_attack_has_its_effect_and_a_median_resists_it(algorithm, behaviour):
    race = [*algorithm, *SLOW_LEARNING, "run.nodes=12", "network.model_mb=1", "run.seconds=30"]
    race += ["learner.learning_rate=0.06"]
    honest = simulate(*race)
    attacker = a_client(honest)
    attack = [
        f"faults.byzantine_nodes=[{attacker}]",
        f"faults.byzantine_behaviour={behaviour}",
        "faults.byzantine_strength=200",
    ]
    runs = honest, simulate(*race, *attack), simulate(*race, *attack, "rule.average=median")
    unharmed, attacked, defended = (np.nanmedian(run.rows[-1].loss) for run in runs)
    guessing = np.log(10)
    assert unharmed < guessing - 0.1
    assert attacked > guessing
    assert defended < (unharmed + guessing) / 2


@BOTH
def test_an_attacker_reverses_just_the_update_of_its_training(
    algorithm, monkeypatch, global_models
):
    attacker = a_client(simulate(*algorithm, *SHORT))
    # Each node's training adds 1 to a weight of its own.
    train_by(monkeypatch, lambda job: np.eye(1, 3010, job.node, np.float32)[0])
    attack = [f"faults.byzantine_nodes=[{attacker}]", "faults.byzantine_behaviour=sign_flip"]
    run = simulate(*algorithm, *SHORT, *attack, "faults.byzantine_strength=3")
    hub = next(node for node in run.nodes.values() if node.is_hub)
    before, after = global_models[hub.rule.global_models][-2:]
    expected = np.where(np.arange(8) == attacker, -3 / 8, 1 / 8)
    assert (after - before)[:8] == pytest.approx(expected, abs=1e-4)


# With other parts of healmpi.


@BOTH
def test_custom_roles_keep_their_methods_and_their_rounds_overlap(algorithm):
    race = [*algorithm, *SHORT, "run.seconds=50"]
    own_roles = f"rule.factory={ROOT}/tests/support/extensions/hub_choices.py:OwnRoles"
    run = simulate(*race, own_roles)
    assert np.array_equal(run.column("model_crc32"), simulate(*race).column("model_crc32"))
    client = a_client(run)
    hub = next(node for node in run.nodes.values() if node.is_hub)
    assert run.nodes[client].rule._as_client.trainings >= 10
    assert hub.rule._as_hub.averages >= 10
    assert_same(bits([*race, own_roles], stops=[3, 7]), bits([*race, own_roles]), "own roles")


@pytest.mark.mpi
def test_two_ranks_give_the_same_bits_as_one(tmp_path):
    faults = ["network.loss=0.03", "faults.plan=[{at_s=12, hubs='one', restart_after_s=6}]"]
    races = [
        [*SERVER, *SHORT, "run.seconds=25", "rule.codec=topk", "network.model_mb=8", *faults],
        [*HUBS, *SHORT, "run.seconds=25", "clock.phases=random", *faults],
    ]
    for race, on_two in zip(races, bits_on_ranks("openmpi", 2, races, tmp_path), strict=True):
        assert_same(on_two, bits(race), f"{race} on two ranks")


@pytest.mark.parametrize("codec", ["none", "int2"])
@pytest.mark.parametrize("algorithm", ["federated-standby", "heal+"])
def test_a_race_in_real_time_can_be_replayed(algorithm, codec, tmp_path, global_models):
    data = [one for one in RACE if one.startswith(("data", "model", "learner", "run"))]
    real_time = ["clock.kind=realtime", "clock.slack_ms=10", "clock.period_s=0.2", "run.seconds=2"]
    race = [*data, *real_time, f"run.algorithm={algorithm}", f"rule.codec={codec}"]
    results = execute(race, tmp_path / "run.h5")
    assert global_models, "rounds overlap"
    assert realtime_runs.complaints(results) == []


@BOTH
@pytest.mark.parametrize("unit", ["node", "sample"])
def test_a_private_race_counts_each_training(algorithm, unit, monkeypatch, tmp_path):
    trainings = Counter[int]()
    trained = Heal.trained

    def count(self, event):
        trainings[self.node] += 1
        return trained(self, event)

    monkeypatch.setattr(Heal, "trained", count)
    race = [*algorithm, *SHORT, "run.seconds=50", f"privacy.unit={unit}", "privacy.noise=1"]
    with h5py.File(execute(race, tmp_path / "run.h5")) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
        counted = file["cycles/private_steps"][:].sum(axis=0) / (1 if unit == "node" else 2)
    assert min(trainings.values()) >= 10
    # A training that is under way at the end has been counted too.
    assert all(0 <= counted[node] - trainings[node] <= 1 for node in range(8))


@pytest.mark.parametrize("more", [[], ["faults.crash_hubs=one"]], ids=["no fault", "crash"])
def test_a_race_with_a_ledger_is_valid_and_its_rounds_do_not_overlap(more, tmp_path, global_models):
    summary = figures([*HUBS, *SHORT, *ledger_runs.LEDGER, *more], tmp_path)
    assert not global_models
    assert summary["kept_share"] > 0.7
    assert ledger_runs.complaints(tmp_path / "run.h5") == []
