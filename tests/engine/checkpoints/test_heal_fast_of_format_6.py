"""What the conversion of heal-fast from format 6 keeps, and what it drops.

test_stored_checkpoints.py resumes the same checkpoints from their files.
"""

import tarfile

import numpy as np
import pytest
from support.engine.stored_checkpoints import FAST_RUNS, NETWORK, STOP
from support.launch import SUPPORT
from support.runs.simulate import simulate_config

from healmpi.algorithms.heal_fast.notes import GLOBAL_SLICE, NOTE, SLICE
from healmpi.algorithms.heal_fast.rule import FastSettings
from healmpi.algorithms.outer_optimizers import outer_of
from healmpi.config.configuration import Config
from healmpi.engine.checkpoints import checkpoint, redistribution
from healmpi.engine.checkpoints.migrations.hosts import Run, _with_unsent_bytes, migrated
from healmpi.messages import LOST, Message
from healmpi.overlay.roster.node import PULSE, ROSTER
from healmpi.results.folder import PartsFolder
from healmpi.transport.interface import blocks

NODES = range(10)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    path = tmp_path_factory.mktemp("format-6")
    with tarfile.open(SUPPORT / "checkpoints" / "format-6-heal-fast.tar.xz") as packed:
        packed.extractall(path, filter="data")
    assert (path / "network.py").read_text() == NETWORK
    return path


@pytest.fixture
def stored(folder, monkeypatch):
    """Return a function that reads the state of a run, as that of a single rank."""
    monkeypatch.chdir(folder)

    def state_of(run: str) -> dict:
        parts = PartsFolder(folder / f"{run}.h5")
        index = checkpoint.find(parts)
        sources = [
            redistribution.Source(nodes, checkpoint.read_state(parts, index, rank)["host"])
            for rank, nodes in enumerate(blocks(len(NODES), index.ranks))
        ]
        for _, host in sources:  # only links of today's form can be joined
            if "schedule" in host:
                host["transport"] = _with_unsent_bytes(host)
        return redistribution.state_for(NODES, sources)

    return state_of


def resumed(run: str, host: dict, *more: str):
    config = Config.load(None, [*FAST_RUNS[run], *more]).resolve(1)
    return simulate_config(
        config, saved=(STOP, migrated(host, 6, Run(config.rule, buffers=0, cycles=STOP)))
    )


def queues(host: dict) -> list[list[tuple[int, Message]]]:
    return host["transport"][3][1][0]


def rule_of(host: dict, node: int) -> dict:
    return host["population"]["nodes"][node]["parts"]["rule"]


def test_the_stored_runs_have_all_messages_that_must_be_converted(stored):
    hosts = [stored(run) for run in ("fast-busy", "fast-eager", "fast-attacked")]
    messages = [message for host in hosts for queue in queues(host) for _, message in queue]
    arriving = {message.kind for message in messages if message.payload is not LOST}
    assert {SLICE, GLOBAL_SLICE, NOTE, PULSE, ROSTER} <= arriving
    assert any(message.payload is LOST for message in messages)


def test_the_values_of_slices_that_were_under_way_have_no_effect(stored):
    spoilt = stored("fast-eager")
    for queue in queues(spoilt):
        for place, (due, message) in enumerate(queue):
            if message.kind in (SLICE, GLOBAL_SLICE) and message.payload is not LOST:
                queue[place] = due, message._replace(payload=message.payload + np.float32(100))
    expected = resumed("fast-eager", stored("fast-eager")).column("model_crc32")
    assert (resumed("fast-eager", spoilt).column("model_crc32") == expected).all()


def test_messages_that_a_restarted_node_holds_for_its_rule_are_converted(stored):
    host = stored("fast-restarts")
    (asker,) = (node for node in NODES if rule_of(host, node)["class"] == "Asker")
    request = Message(NOTE, 0, asker, STOP, host["tick"])
    rule_of(host, asker)["own"]["held"][0, int(NOTE)] = request
    run = resumed("fast-restarts", host)
    assert run.column("trained")[:, asker].any()


@pytest.mark.parametrize(("run", "outer"), [("fast", "momentum"), ("fast-normed", "nesterov")])
def test_after_a_plain_mean_the_outer_momentum_moves_the_model_as_it_would_have(run, outer, stored):
    """Nothing is learnt after the stop, so only the momentum can move the weights."""
    host = stored(run)
    live, crashing, _ = host["transport"][0]
    rules = [rule_of(host, node) for node in sorted(live - crashing)]
    mean = np.mean([rule["own"]["model"] for rule in rules], axis=0)
    trained = rules[0]["parts"]["_hub"]["own"]["_trained"]
    coasts = []
    for rule in rules:
        optimizer = outer_of(FastSettings(outer=outer))
        optimizer.restore(rule["parts"]["_global"]["parts"]["_outer"])
        coasts.append(optimizer.step(optimizer.model) - optimizer.model)

    host["learner"]["nodes"] = {}  # saved optimizers have the former learning rate
    calm = "faults.loss_fraction=0", "faults.churn_fraction=0", "learner.learning_rate=1e-12"
    after = resumed(run, host, *calm, f"run.cycles={STOP + 2}")
    rule = after.nodes[min(live - crashing)].rule
    moved = rule._exchange.copy.deal(rule.model - mean)[:trained]
    # Each slice moves by the momentum of its hub, and nodes that have lost slices differ in it.
    error = np.abs(np.array(coasts)[:, :trained] - moved).min(axis=0).max()
    assert error < 1e-6 < 1e-3 < np.abs(moved).max()
