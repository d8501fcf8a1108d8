"""No rule, average or codec makes a variance negative or changes a constant; eval() parts stay."""

import hashlib
import os
import zlib
from dataclasses import fields

import h5py
import numpy as np
import pytest
import torch
from support.algorithms.serial_training import sizes, trained
from support.runs import drawn
from support.runs.simulate import Interruption, execute, simulate, simulate_config
from torch import nn

from healmpi.algorithms.codecs.whole_models import rounding
from healmpi.cli.dispatch import main
from healmpi.config.catalogue import ALGORITHMS, AVERAGES, RULES
from healmpi.config.configuration import Config
from healmpi.engine.checkpoints.migrations.hosts import Run, migrated
from healmpi.engine.guard import RunFailed
from healmpi.finished_runs.model_export import export
from healmpi.learning.model import CustomModel
from healmpi.messages import MODEL, Message

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

FACTORS = (0.1, 1 / 3, 0.7, 1234.567)
MASK = (0.0, float("-inf"), torch.finfo(torch.float32).min, -1e9)
BUFFERS = 16
"""The number of values at the end of a Watchful's vector that are not trained."""

SMALL = ("data.dataset=synthetic", "data.samples=200", "learner.local_steps=2", "run.cycles=4")


class Watchful(nn.Module):
    """Fails if it is ever used with a negative variance or with other constants.

    Its variances fall from 1 to almost 0 in the first training, so any step beyond is negative.
    """

    def __init__(self, shape, classes):
        super().__init__()
        self.first, self.last = nn.Linear(shape[0], 4), nn.Linear(4, classes)
        self.norm = nn.BatchNorm1d(4, momentum=0.9)
        self.register_buffer("factors", torch.tensor(FACTORS))
        self.register_buffer("mask", torch.tensor(MASK))

    def forward(self, x):
        assert self.training or (self.norm.running_var >= 0).all()
        assert torch.equal(self.factors, torch.tensor(FACTORS))
        assert torch.equal(self.mask, torch.tensor(MASK))
        hidden = self.norm(0.01 * self.first(x))
        return self.last(hidden * self.factors.clamp(max=1) + (hidden + self.mask).softmax(1))


def options(network: str, algorithm: str, *more: str) -> list[str]:
    nodes = () if algorithm == "central" else ("run.nodes=7",)
    hubs = ("elevator.hub_count=3",) if ALGORITHMS[algorithm].topology == "elevator" else ()
    size = ("rule.buffer_size=3",) if algorithm == "fedbuff" else ()
    chosen = f"model.factory=test_buffers:{network}", f"run.algorithm={algorithm}"
    return [*SMALL, *chosen, *nodes, *hubs, *size, *more]


def assert_sound(models: np.ndarray) -> None:
    """The vector of a Watchful ends with its constants, running means and running variances."""
    assert (models[:, -16:-8] == np.float32(FACTORS + MASK)).all()
    assert (models[:, -4:] >= 0).all()


def codecs_of(algorithm: str) -> tuple[str, ...]:
    rule = RULES[ALGORITHMS[algorithm].rule]
    packs = rule.kinds and not rule.all_reduces
    packed = ("bf16", "int8") if packs else ()
    return ("none", *packed, *(("topk",) if rule.common_model else ()))


LEARNING = [name for name, one in ALGORITHMS.items() if RULES[one.rule].learns]
SLOW = "clock.kind=virtual network.profile=phones compute.profile=phones run.cycles=8"
SCAFFOLD = "rule.control_variates=true learner.optimizer=sgd"


def with_codecs(rule: str) -> list[tuple[str, str]]:
    """Each algorithm of a rule, and each of its codecs, at least once."""
    names = [name for name in LEARNING if ALGORITHMS[name].rule == rule]
    if not names:
        return []
    codecs = codecs_of(names[0])
    pairs = drawn.covering(names, [f"rule.codec={codec}" for codec in codecs if codec != "topk"])
    # What top-k sends depends on how the hubs change.
    return pairs + [(name, "rule.codec=topk") for name in names if "topk" in codecs]


TABLE = [
    *(pair for rule in RULES for pair in with_codecs(rule)),
    *((name, SLOW) for name in ("heal+", "heal-diloco", "fedasync", "fedbuff", "adpsgd", "gasloc")),
    *((name, "learner.kind=vmap") for name in ("fedbuff", "adpsgd", "noloco")),
    *(("epidemic", f"rule.average={name}") for name in AVERAGES),
    ("gaia", "rule.average=geometric_median rule.before=nnm rule.tolerated=0"),
    ("federated", "rule.weighting=samples"),
    *(("federated", f"rule.outer={name} rule.outer_rate=2") for name in ("momentum", "adam")),
    ("allreduce", "rule.outer=nesterov rule.outer_rate=2"),
    *(("heal-fast", f"rule.outer=nesterov rule.outer_rate=2 {more}") for more in ("", SLOW)),
    ("fedavg", "rule.outer=yogi rule.outer_rate=2"),
    *(("federated", f"{SCAFFOLD} rule.codec={codec}") for codec in ("none", "bf16", "int8")),
    ("fedbuff", "rule.server_rate=3"),
    ("gasloc", "rule.outer_rate=1.5"),
    ("noloco", "rule.beta=1.5"),
    ("sparta", "rule.entries=0.9 rule.codec=bf16"),
]


def test_statistics_follow_the_data_if_every_answer_arrives_during_a_training():
    """A training takes 1 s, the next begins 5 ms later, and answers take 20 ms."""
    timed = (
        "clock.kind=virtual network.profile=uniform compute.profile=uniform compute.sample_ms=50"
    )
    eager = "learner.batch_size=10 clock.period_s=1.005 rule.longest_wait=0 run.cycles=6"
    done = simulate(*options("Watchful", "heal-fast", *timed.split(), *eager.split()))
    for node in done.nodes.values():
        assert (node.rule.hand_over()[0][-4:] < 0.001).all(), "one training leaves 0.01"


@pytest.mark.parametrize(("algorithm", "more"), TABLE)
def test_variances_stay_positive_and_constants_exact(algorithm, more):
    done = simulate(*options("Watchful", algorithm, *more.split()))
    models = done.host.result(True).models
    assert_sound(models)
    assert (models[:, -4:] < 0.5).any()
    assert np.isfinite(done.column("loss")).all()
    assert not done.column("models_refused").any() and done.complaints == []


def test_a_real_time_run_saves_exact_constants_and_can_be_replayed(tmp_path):
    clock = "clock.kind=realtime", "clock.slack_ms=10", "results.save_models=true"
    out = execute(options("Watchful", "fedbuff", *clock, "rule.codec=bf16"), tmp_path / "out.h5")
    with h5py.File(out) as file:
        assert_sound(file["models/parameters"][:])
    assert main(["replay", str(out)]) == 0


def test_saved_and_exported_models_have_the_constants_and_match_their_digests(tmp_path):
    more = "rule.codec=bf16", "results.save_models=true"
    out = execute(options("Watchful", "federated", *more), tmp_path / "out.h5")
    with h5py.File(out) as file:
        model = file["models/parameters"][1]
        assert file["models/sha256"][1].decode() == hashlib.sha256(model.data).hexdigest()
        assert file["cycles/model_crc32"][-1, 1] == zlib.crc32(model.data)
    export(out, tmp_path / "out.pt", None, False)
    state = torch.load(tmp_path / "out.pt")["state_dict"]
    assert torch.equal(state["mask"], torch.tensor(MASK))
    assert torch.equal(state["factors"], torch.tensor(FACTORS))


def test_an_export_has_the_statistics_that_were_saved(tmp_path):
    """In a results file of version 0.1, those of a frozen part have moved."""
    saving = "results.save_models=true", "run.cycles=1"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TRAINS_BACKBONE", "1")
        out = execute(options("sometimes_frozen", "central", *saving), tmp_path / "out.h5")
    with h5py.File(out) as file:
        saved = file["models/parameters"][0, -5:].tolist()
    export(out, tmp_path / "out.pt", None, False)
    assert torch.load(tmp_path / "out.pt")["state_dict"]["0.2.running_var"].tolist() == saved
    assert 1.0 not in saved


def normed(shape, classes) -> nn.Module:
    return nn.Sequential(nn.BatchNorm1d(shape[0], momentum=0.9), nn.Linear(shape[0], classes))


def accepts_samples(algorithm: str) -> bool:
    settings = RULES[ALGORITHMS[algorithm].rule].Settings
    return "weighting" in {field.name for field in fields(settings)}


@pytest.mark.parametrize("algorithm", [name for name in LEARNING if accepts_samples(name)])
def test_by_samples_running_statistics_have_the_weights_of_the_parameters(algorithm):
    skewed = "data.partition=dirichlet", "data.alpha=0.5", "data.samples=600", "data.features=4"
    plain = "rule.weighting=samples", "rule.outer=none", "learner.optimizer=sgd", "run.cycles=1"
    warmup = 5 if ALGORITHMS[algorithm].topology == "elevator" else 0
    run = simulate(*options("normed", algorithm, *skewed, *plain, f"run.warmup_cycles={warmup}"))
    owners = np.flatnonzero(run.column("trained")[-1])
    models = [trained(run, 1, node, run.learner.initial(0)).model for node in owners]
    weighted = np.average(models, axis=0, weights=sizes(run)[owners])
    unweighted = np.mean(models, axis=0)
    assert len(owners) == 1 or np.abs(weighted - unweighted)[-run.learner.buffers :].max() > 0.05
    assert np.abs(run.host.result(True).models - weighted).max() < 1e-5


def test_the_server_of_fedbuff_has_the_weighted_mean_of_its_clients_buffers():
    done = simulate(*options("Watchful", "fedbuff", "run.cycles=1", "rule.buffer_size=100"))
    server = done.nodes[0].rule
    server._buffer, start = [], server.model
    updates = np.random.default_rng(1).random((100, len(start)), np.float32)
    for staleness, update in enumerate(updates):
        server.take(update, staleness)
    shares = (1 + np.arange(100)) ** -0.5
    assert server.model[-8:] == pytest.approx(np.average(updates[:, -8:], 0, shares))
    assert server.model[:8] == pytest.approx(start[:8] + shares @ updates[:, :8] / 100, abs=1e-5)


def test_fedbuff_resumes_from_updates_that_hold_differences_of_buffers():
    config = Config.load(None, options("Watchful", "fedbuff", "rule.buffer_size=8")).resolve()
    saver = Interruption(1)
    simulate_config(config, saver=saver)
    for node in saver.saved[1]["population"]["nodes"].values():
        own = node["parts"]["rule"]["own"]
        own["_buffer"] = [(np.full_like(one, -1), share) for one, share in own["_buffer"]]
    cycle, host = saver.saved
    done = simulate_config(
        config, saved=(cycle, migrated(host, 4, Run(config.rule, BUFFERS, cycle)))
    )
    assert_sound(done.host.result(True).models)


@pytest.mark.parametrize("codec", ["bf16", "int8"])
def test_such_updates_that_are_under_way_get_the_buffers_of_the_server(codec):
    timed = *SLOW.split(), "clock.phases=random", "clock.period_s=1", f"rule.codec={codec}"
    config = Config.load(None, options("Watchful", "fedbuff", *timed)).resolve()
    saver = Interruption(2)
    simulate_config(config, saver=saver)
    cycle, host = saver.saved
    model = host["population"]["nodes"][0]["parts"]["rule"]["own"]["model"]
    packer = rounding(codec, len(model), BUFFERS)
    update = Message(MODEL, 1, 0, 2, host["tick"], np.full_like(model, -1))
    arriving, _ = host["transport"][3][1][0]
    arriving[:] = [(host["tick"], *packer.encode(1, [update]))]

    migrated(host, 4, Run(config.rule, BUFFERS, cycle))
    (received,) = packer.decode(0, [message for _, message in arriving])
    np.testing.assert_allclose(received.payload[:-BUFFERS], -1, rtol=0.01)
    np.testing.assert_allclose(received.payload[-8:], model[-8:], rtol=0.01)


def as_in_format_7(exchange):
    """Give the state of an exchange the marks of complete receipts, in place."""
    exchange["parts"]["_hub"]["own"]["_is_complete"] = True
    exchange["own"]["_arrived"] = []
    receipts = exchange["parts"]["copy"]["parts"]["_receipts"]["own"]
    receipts["_values"] = [ids and (*ids[:5], 1, *ids[5:]) for ids in receipts["_values"]]
    return exchange


def test_heal_fast_resumes_from_slices_whose_buffers_have_no_share():
    timed = *SLOW.split(), "clock.phases=random", "clock.period_s=1", "run.cycles=12"
    config = Config.load(None, options("Watchful", "heal-fast", *timed)).resolve()
    saver = Interruption(4)
    simulate_config(config, saver=saver)
    cycle, host = saver.saved
    rules = [node["parts"]["rule"] for node in host["population"]["nodes"].values()]
    exchanges = [as_in_format_7(rule["parts"]["_exchange"]) for rule in rules]
    hubs = [exchange["parts"]["_hub"]["own"] for exchange in exchanges]
    waiting = [
        parts
        for hub in hubs
        if hub["_trained"] < len(hub["_values"])
        for parts in hub["_parts"].values()
    ]
    assert waiting
    for parts in waiting:
        parts[:] = [(number, vector[:-1]) for number, vector in parts]
    done = simulate_config(
        config, saved=(cycle, migrated(host, 7, Run(config.rule, BUFFERS, cycle)))
    )
    assert_sound(done.host.result(True).models)


class RandomFeatures(nn.Linear):
    def __init__(self, shape, classes):
        super().__init__(shape[0], classes)
        self.register_buffer("phases", torch.rand(shape[0]))

    def forward(self, x):
        return super().forward((x + self.phases).cos())


def test_all_nodes_have_the_same_random_constants_whatever_their_first_models():
    common, independent = (
        simulate(*options("RandomFeatures", "gossip", f"model.initial={initial}"))
        for initial in ("common", "independent")
    )
    count = common.learner.buffers
    phases = common.learner.initial(0)[-count:]
    assert (independent.host.result(True).models[:, -count:] == phases).all()


class Late(nn.Linear):
    """Counts every second step of a training in a buffer."""

    def __init__(self, shape, classes):
        super().__init__(shape[0], classes)
        self.register_buffer("total", torch.zeros(()))
        self.register_buffer("steps", torch.tensor(0))

    def forward(self, x):
        self.steps += self.training
        if self.steps == 2:
            self.count()
        return super().forward(x)

    def count(self):
        self.total.add_(1)


class Secret(RandomFeatures):
    def __init__(self, shape, classes):
        super().__init__(shape, classes)
        self.register_buffer("steps", torch.tensor(0))

    def forward(self, x):
        self.steps += self.training
        if self.steps == 2:
            next(self.buffers()).data.add_(1)
        return super().forward(x.clone())


def test_a_buffer_that_changes_only_in_later_steps_is_no_constant():
    assert simulate(*options("Late", "central")).host.result(True).models[0, -1] == 4


def test_a_change_of_a_supposed_constant_ends_the_run():
    with pytest.raises(RunFailed, match="buffer phases seemed constant"):
        simulate(*options("Secret", "central"))


# Evaluation mode.


def backbone() -> nn.Module:
    return nn.Sequential(nn.Linear(6, 5), nn.BatchNorm1d(5), nn.Dropout(0.5))


def frozen(shape, classes) -> nn.Module:
    first = nn.Sequential(nn.Linear(shape[0], 6), *backbone())
    return nn.Sequential(first.requires_grad_(False).eval(), nn.Linear(5, classes))


def sometimes_frozen(shape, classes) -> nn.Module:
    network = frozen(shape, classes)
    return network.train() if "TRAINS_BACKBONE" in os.environ else network


def loaded_whole(shape, classes) -> nn.Module:
    return frozen(shape, classes).eval()


@pytest.mark.parametrize("kind", ["serial", "vmap"])
def test_a_head_on_a_frozen_backbone_learns_as_in_torch(kind):
    learner = "learner.optimizer=sgd", "learner.learning_rate=0.1", "learner.weight_decay=0"
    more = f"learner.kind={kind}", "learner.batch_size=200", *learner
    done = simulate(*options("frozen", "central", *more))
    data, first = done.learner.dataset, done.learner.initial(0)
    network = frozen(data.input_shape, data.classes)
    for own, used in zip(network.parameters(), done.learner.flat.module.parameters(), strict=True):
        own.data = used.detach().clone()
    head = list(network[1].parameters())
    nn.utils.vector_to_parameters(torch.tensor(first[:-10]), head)
    x, y = torch.tensor(data.scaled(data.train_x)), torch.tensor(data.train_y)
    optimizer = torch.optim.SGD(head, 0.1)
    for _ in range(8):
        optimizer.zero_grad()
        nn.functional.cross_entropy(network(x), y).backward()
        optimizer.step()
    (model,) = done.host.result(True).models
    assert model[-10:].tolist() == [0.0] * 5 + [1.0] * 5
    assert model[:-10] == pytest.approx(nn.utils.parameters_to_vector(head).tolist(), abs=1e-5)


def with_layer_in_evaluation(place: int) -> nn.Module:
    network = backbone()
    network[place].eval()
    return network


@pytest.mark.parametrize(
    ("make", "evaluating"),
    [
        (lambda: backbone().requires_grad_(False).eval(), [0, 1, 2]),
        (lambda: backbone().requires_grad_(False), []),
        (lambda: with_layer_in_evaluation(1), [1]),
        (lambda: with_layer_in_evaluation(2), [2]),
        (lambda: backbone().eval(), []),
        (lambda: nn.Sequential(*backbone().eval()), []),
    ],
)
def test_only_frozen_parts_and_lone_layers_stay_in_evaluation_mode(make, evaluating):
    model = CustomModel("f", lambda shape, classes: nn.Sequential(make(), nn.Linear(5, classes)))
    network = model.build((6,), 3)
    network.eval().train()(torch.ones(2, 6))
    assert [place for place, one in enumerate(network[0]) if not one.training] == evaluating
    assert not model.remarks


def test_a_note_says_why_a_frozen_part_leaves_evaluation_mode(capsys):
    done = simulate(*options("loaded_whole", "central"))
    assert "0 is frozen, but does not stay in evaluation mode" in capsys.readouterr().err
    assert (done.host.result(True).models[0, -5:] != 1).all()
