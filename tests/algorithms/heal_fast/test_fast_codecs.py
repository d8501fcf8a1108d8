"""With a codec heal-fast sends fewer bytes, loses no change, and all nodes keep the same bits."""

import pickle

import numpy as np
import pytest
from support.launch import run_many
from support.results.compare import assert_same
from support.runs import drawn
from support.runs.simulate import bits, check_valid, simulate

from healmpi.algorithms.heal_fast.hub import Hub
from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.config.configuration import Config
from healmpi.settings import UsageError

NODES = 6
FAST = (
    *("run.algorithm=heal-fast", f"run.nodes={NODES}", "topology.most_hubs=3"),
    *("data.dataset=synthetic", "data.samples=120", "data.features=2000", "model.name=logistic"),
    *("learner.local_steps=1", "learner.batch_size=10"),
)
TIMED = (
    *("clock.kind=virtual", "clock.phases=random", "clock.period_s=1"),
    *("compute.profile=stragglers", "compute.sample_ms=60"),
    *("network.profile=phones", "network.model_mb=0.2"),
)
CODECS = "bf16", "int8"


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


def moved_by(monkeypatch, change_of, cycles: range, *overrides: str):
    """Return a run whose trainings in these cycles add change_of(size), their number, and the move."""
    trainings = []
    take_training = HealFast.trained

    def take_given(rule, event):
        model = rule.model.copy()
        if rule._cycle in cycles:
            model += change_of(len(model))
            trainings.append(rule.node)
        return take_training(rule, event._replace(model=model))

    monkeypatch.setattr(HealFast, "trained", take_given)
    run = simulate(*FAST, *overrides)
    alive = np.flatnonzero(run.column("alive")[-1])
    return run, len(trainings), run.host.result(True).models[alive[0]] - run.learner.initial(0)


def large_and_tiny(size: int) -> np.ndarray:
    """With 8 bits, the tiny changes are 1/79 of a step."""
    return np.float32(np.where(np.arange(size) % 2, 1e-4, 1.003))


@pytest.mark.parametrize("clock", [(), TIMED], ids=["lockstep", "timed"])
@pytest.mark.parametrize("codec", CODECS)
def test_changes_far_below_a_step_of_the_rounding_arrive_in_the_sum(codec, clock, monkeypatch):
    """A single rounding is off by up to 8e-3."""
    options = f"rule.codec={codec}", "run.cycles=30", *clock
    _, trainings, move = moved_by(monkeypatch, large_and_tiny, range(8, 18), *options)
    assert trainings > 5 * NODES
    np.testing.assert_allclose(move, large_and_tiny(len(move)) * trainings / NODES, atol=2e-4)


@pytest.mark.parametrize("codec", CODECS)
def test_with_nesterov_rounded_changes_make_the_whole_outer_step(codec, monkeypatch):
    """Hubs die meanwhile, so other nodes continue with the momentum that they have derived."""
    outer = "rule.outer=nesterov", "rule.outer_rate=0.7", "rule.outer_momentum=0.5"
    crash = plan({"kind": "crash", "cycle": 7, "hubs": "all"})
    options = f"rule.codec={codec}", "run.cycles=30", crash, *outer
    run, trainings, move = moved_by(monkeypatch, large_and_tiny, range(4, 6), *options)
    assert trainings == 2 * NODES > 2 * run.column("alive")[-1].sum()
    np.testing.assert_allclose(move, large_and_tiny(len(move)) * 2 * 0.7 / (1 - 0.5), atol=0.02)


@pytest.mark.parametrize(("codec", "share"), [("bf16", 1 / 2), ("int8", 1 / 4), ("int4", 1 / 8)])
def test_a_steady_team_sends_the_codecs_share_of_the_bytes(codec, share):
    plain, packed = (
        simulate(*FAST, "data.features=8000", "run.cycles=6", f"rule.codec={name}")
        for name in ("none", codec)
    )
    check_valid(packed)
    plain_bytes = plain.column("bytes_out")[2:].sum(axis=(1, 2))
    ratios = packed.column("bytes_out")[2:].sum(axis=(1, 2)) / plain_bytes
    assert (share < ratios).all() and (ratios < share + 0.01).all()
    assert all(len({*checksums}) == 1 for checksums in packed.column("model_crc32"))


@pytest.mark.parametrize(("exact_copies", "error"), [("true", 2e-4), ("false", 0.1)])
def test_with_4_bits_the_model_moves_by_the_sum_of_the_changes(exact_copies, error, monkeypatch):
    """Without exact copies it is off by a step of 8 bits, 10 / 127. One of 4 bits would be 1.4."""
    options = "rule.codec=int4", f"rule.exact_copies={exact_copies}", "run.cycles=18"
    _, trainings, move = moved_by(monkeypatch, large_and_tiny, range(3, 13), *options)
    assert trainings == 10 * NODES
    np.testing.assert_allclose(move, 10 * large_and_tiny(len(move)), atol=error)


def test_on_slow_links_8_bits_give_several_times_as_many_global_models(monkeypatch):
    slow = *TIMED, "compute.profile=uniform", "network.model_mb=4", "run.cycles=100"
    versions = {}
    for codec in ("none", "int8"):
        run = simulate(*FAST, *slow, "data.features=500", f"rule.codec={codec}")
        versions[codec] = run.nodes[0].rule._exchange.copy.version((0, run.learner.size))
    assert versions["int8"] > 2.5 * versions["none"] > 10


LOSS = {"kind": "loss", "cycle": 2, "last_cycle": 12, "fraction": 0.05}
FAULTS = {
    "loss": [LOSS],
    "deaths": [LOSS, {"kind": "crash", "cycle": 5, "hubs": "all", "point": "after_send"}],
    "restarts": [{"kind": "crash", "cycle": 5, "hubs": "one", "restart_after": 4}],
    "partition": [{"kind": "partition", "cycle": 4, "last_cycle": 12}],
}


@pytest.mark.parametrize("faults", FAULTS)
@pytest.mark.parametrize("codec", CODECS)
def test_after_faults_all_nodes_have_the_same_bits_and_send_few_bytes_again(codec, faults):
    run = simulate(*FAST, f"rule.codec={codec}", "run.cycles=22", plan(*FAULTS[faults]))
    check_valid(run)
    alive = run.column("alive")[-1]
    checksums = run.column("model_crc32")[:, alive]
    assert len({*checksums[-1]}) == 1 and checksums[-1, 0] != checksums[-2, 0]
    as_float32 = 2 * (alive.sum() - 1) * 4 * run.learner.size
    assert run.column("bytes_out")[-1].sum() < (0.6 if codec == "bf16" else 0.35) * as_float32


@pytest.mark.parametrize("codec", CODECS)
def test_with_losses_each_change_counts_once_up_to_a_few_roundings(codec, monkeypatch):
    """A change that counts twice, or not at all, would be off by 1/6."""
    options = f"rule.codec={codec}", "run.cycles=40", plan(LOSS), *TIMED
    _, trainings, move = moved_by(monkeypatch, large_and_tiny, range(4, 12), *options)
    np.testing.assert_allclose(move, large_and_tiny(len(move)) * trainings / NODES, atol=0.02)


def test_a_client_that_cannot_follow_a_move_has_the_hubs_bits_in_the_same_cycle(monkeypatch):
    begin = HealFast.begin
    unpack_for = Hub.unpack_for
    askers = []

    def begin_with_a_flaw(rule, tick, cycle):
        if (rule.node, cycle) == (5, 3):
            rule._exchange.copy.dealt = rule._exchange.copy.dealt + np.float32(1e-3)
        return begin(rule, tick, cycle)

    def counted(hub, tick, client, version):
        askers.append(client)
        return unpack_for(hub, tick, client, version)

    monkeypatch.setattr(HealFast, "begin", begin_with_a_flaw)
    monkeypatch.setattr(Hub, "unpack_for", counted)
    run = simulate(*FAST, "rule.codec=int8", "run.cycles=5")
    assert askers == [5] * len(run.nodes[5].rule._exchange.spans.keys() - {5}) != []
    assert all(len({*checksums}) == 1 for checksums in run.column("model_crc32"))


def attack(behaviour: str) -> str:
    return plan({"kind": "byzantine", "nodes": [0], "behaviour": behaviour})


@pytest.mark.parametrize(
    "behaviour", ["sign_flip", "nan", "poison", "label_flip+scale", "backdoor"]
)
def test_attacks_on_the_values_are_refused(behaviour):
    with pytest.raises(UsageError, match=r"^rule\.codec = 'int8'.*before an attack can alter them"):
        Config.load(None, [*FAST, "rule.codec=int8", attack(behaviour)]).resolve(1)


@pytest.mark.parametrize(("behaviour", "factor"), [("label_flip", 2), ("withhold", 1.01)])
def test_other_attacks_raise_the_loss_of_an_honest_node(behaviour, factor):
    options = *FAST, "rule.codec=int8", "run.cycles=4"
    honest, attacked = simulate(*options), simulate(*options, attack(behaviour))
    assert factor * honest.column("loss")[-1, 3] < attacked.column("loss")[-1, 3] < 0.1


# The same bits.

HARD = [
    *(*FAST, "data.features=100", "run.cycles=9", "rule.outer=nesterov"),
    plan(
        {"kind": "crash", "cycle": 3, "hubs": "all", "point": "after_send", "restart_after": 2},
        {"kind": "churn", "cycle": 5, "last_cycle": 6, "fraction": 0.2},
        LOSS | {"last_cycle": 8},
    ),
]
RUNS = [[*HARD, *clock, f"rule.codec={codec}"] for clock in ((), TIMED) for codec in CODECS]
RUNS.append([*HARD, *TIMED, "rule.codec=int2"])


@pytest.fixture(scope="module")
def expected() -> list[dict]:
    return [bits(run) for run in RUNS]


def test_a_run_resumes_with_the_same_bits(expected):
    for run, whole in zip(RUNS, expected, strict=True):
        assert_same(whole, bits(run, stops=(2, 4, 6)), str(run))


@pytest.mark.mpi
def test_runs_have_the_same_bits_on_several_ranks(expected, tmp_path):
    run_many("openmpi", 3, RUNS, tmp_path, tmp_path, "bits")
    for number, whole in enumerate(expected):
        on_ranks = pickle.loads((tmp_path / f"{number}.pickle").read_bytes())
        assert_same(whole, on_ranks, str(RUNS[number]))
