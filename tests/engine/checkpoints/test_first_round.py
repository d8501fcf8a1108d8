"""The state of a custom class resumes with the same bits, or is refused in its first round."""

import enum
from collections import defaultdict, deque

import h5py
import numpy as np
import pytest
from support.launch import healmpi_mpi, sets

import healmpi
from healmpi.engine.checkpoints import state_file
from healmpi.node import MixingRule, PerNeighbour
from healmpi.overlay.static import Graph, Static

TINY = {
    "data.dataset": "synthetic",
    "data.samples": 120,
    "model.name": "logistic",
    "run.nodes": 4,
    "run.cycles": 12,
    "topology.name": "ring",
    "learner.local_steps": 1,
}
CLOCKS = {
    "lockstep": {},
    # A round lasts several cycles, so a run stops in the middle of one.
    "simulated": {
        "clock.kind": "virtual",
        "clock.period_s": 0.1,
        "network.profile": "uniform",
        "network.latency_ms": 220,
    },
    "real time": {"clock.kind": "realtime", "clock.period_s": 0.1},
}


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Mean(MixingRule):
    def mix(self, received):
        return self.mean(received)


# What is restored.


class Containers(MixingRule):
    def __init__(self, setup):
        super().__init__(setup)
        self.last = self.same = deque(maxlen=3)
        self.heard = defaultdict(int)

    def mix(self, received):
        self.heard[self.cycle % 2] += 1
        self.last.append(self.mean(received) / self.heard[self.cycle % 2])
        return np.mean(self.same, axis=0)


class Views(MixingRule):
    def __init__(self, setup):
        import torch

        super().__init__(setup)
        self.momentum = np.zeros_like(self.model)
        self.layers = torch.from_numpy(self.momentum).chunk(2)

    def mix(self, received):
        model = self.mean(received)
        self.momentum += model - self.start
        for layer, decay in zip(self.layers, (0.5, 0.25), strict=True):
            layer *= decay
        return model + self.momentum


class Unsaved(MixingRule):
    """Declares a function that never changes, and what only a round needs."""

    unsaved = frozenset(("squash", "of_round"))

    def __init__(self, setup):
        super().__init__(setup)
        self.squash = np.tanh
        self.of_round = deque()

    def send(self):
        self.of_round.append(self.model - self.start)
        return self.model

    def mix(self, received):
        return self.squash(self.mean(received) + self.of_round.pop())


class OwnState(MixingRule):
    """Saves a deque itself, so it must not get it back twice."""

    unsaved = frozenset(("past",))

    def __init__(self, setup):
        super().__init__(setup)
        self.past = deque()

    def mix(self, received):
        self.past.append(self.mean(received))
        return np.mean(self.past, axis=0)

    def state(self):
        return super().state() | {"past": list(self.past)}

    def restore(self, state):
        super().restore(state)
        self.past.extend(state["past"])


@pytest.mark.parametrize("clock", ["lockstep", "simulated"])
@pytest.mark.parametrize("rule", [Containers, Views, Unsaved, OwnState])
def test_a_resumed_run_has_the_models_of_one_that_was_never_saved(rule, clock):
    def experiment(cycles):
        return healmpi.Experiment(TINY | CLOCKS[clock] | {"run.cycles": cycles}, rule=rule)

    experiment(20).run("whole.h5", progress=False)
    for cycles in 9, 10, 11, 20:
        experiment(cycles).run("resumed.h5", resume=True, keep_state=True, progress=False)
    with h5py.File("whole.h5") as whole, h5py.File("resumed.h5") as resumed:
        assert resumed["ranks/resumed"][0] == 3
        np.testing.assert_array_equal(whole["models/parameters"], resumed["models/parameters"])


# What is refused.


class Phase(enum.Enum):
    MIXED = 1


def gains(value, node=0):
    """Return a rule of which one node gets an attribute in its first `mix`, and all its rounds."""
    rounds = []

    class Mine(Mean):
        def mix(self, received):
            if self.node == node:
                if self.cycle == 1:
                    rounds.clear()  # those of a rehearsal
                rounds.append(self.cycle)
                self.gained = value()
            return super().mix(received)

    return Mine, rounds


@pytest.mark.parametrize("clock", CLOCKS)
def test_a_state_that_appears_in_the_first_round_of_one_node_ends_the_run_then(clock):
    rule, rounds = gains(lambda: {"steps": [iter(())]}, node=3)
    experiment = healmpi.Experiment(TINY | CLOCKS[clock], rule=rule)
    words = r"cannot be saved: Mine\.gained\.steps\.0 is of type tuple_iterator; .* `unsaved`"
    with pytest.raises(healmpi.RunFailed, match=words):
        experiment.run("a.h5", progress=False)
    assert rounds == [1] or (clock == "real time" and rounds == [1, 2])


@pytest.mark.parametrize(
    ("value", "words"),
    [
        (PerNeighbour, r"Mine\.gained has a saved state, .* create it in __init__"),
        (lambda: Phase.MIXED, r"Mine\.gained is a Phase, but not in __init__"),
    ],
    ids=["stateful", "enum"],
)
def test_a_state_that_could_be_saved_but_not_restored_is_refused(value, words):
    rule, rounds = gains(value, node=2)
    with pytest.raises(healmpi.RunFailed, match=f"cannot be restored: {words}"):
        healmpi.Experiment(TINY, rule=rule).run("a.h5", progress=False)
    assert rounds == [1]


def test_a_restore_that_fails_is_found():
    class Forgetful(OwnState):
        def state(self):
            return MixingRule.state(self)

    with pytest.raises(healmpi.RunFailed, match=r"restore\(\) raises KeyError\('past'\)"):
        healmpi.Experiment(TINY, rule=Forgetful).run("a.h5", progress=False)


def test_the_state_of_a_topology_is_checked_too():
    class Ordered(Static):
        def __init__(self, node, links):
            super().__init__(node, links)
            self.order = lambda: links

    class Odd(Graph):
        def links(self, node):
            return ((node + 1) % self.nodes,)

        def overlay(self, start):
            return Ordered(start.node, self.links(start.node))

    options = TINY | {"topology.name": "auto", "rule.name": "epidemic"}
    with pytest.raises(healmpi.RunFailed, match=r"Ordered\.order is of type function"):
        healmpi.Experiment(options, topology=Odd).run("a.h5", progress=False)


def test_a_run_without_files_needs_no_state_that_can_be_saved():
    rule, _ = gains(lambda: iter(()))
    assert healmpi.Experiment(TINY, rule=rule).run(progress=False).valid


@pytest.mark.mpi
def test_a_node_of_the_second_rank_ends_the_run_on_both(tmp_path):
    (tmp_path / "mine.py").write_text(
        "from healmpi.node import MixingRule\n"
        "class Mine(MixingRule):\n"
        "    def mix(self, received):\n"
        "        self.scale = abs if self.node == 3 else None\n"
        "        return self.mean(received)\n"
    )
    options = sets("rule.factory=mine.py:Mine", *(f"{name}={one}" for name, one in TINY.items()))
    done = healmpi_mpi("openmpi", 2, "run", *options, "-o", "a.h5", cwd=tmp_path)
    assert done.code == 1, done.err
    assert done.err.count("rank 1: Misuse: the state of nodes cannot be saved: Mine.scale") == 1


# The cost.


@pytest.mark.parametrize(("rule", "count"), [(Mean, 4), (None, 0)])
def test_each_node_of_a_custom_rule_is_converted_once_and_no_other(rule, count, monkeypatch):
    encode, states = state_file.encode, []
    monkeypatch.setattr(state_file, "encode", lambda state: states.append(1) or encode(state))
    options = TINY if rule else TINY | {"run.algorithm": "ring"}
    healmpi.Experiment(options, rule=rule).run("a.h5", progress=False)
    assert len(states) == count
