"""A peer of firewalled_team.py. It only dials out, and steps as far as a shared board allows.

    python firewalled_peer.py PLACE SEED HUB...

It has two of ten classes, so it learns little alone. The loss still falls at the end of a run, so
it shows steps that are lost.
"""

from __future__ import annotations

import sys
import time

import numpy as np
import torch
from torch.nn.functional import cross_entropy

import healmpi

CLASSES = 10
FEATURES = 20
HIDDEN = 32
BATCH = 32
TEST_SAMPLES = 2000
LEARNING_RATE = 0.04

STEP_S = 0.025
INTERVAL_S = 3
DEADLINE_S = 120

LEAD = 5
"""The most steps by which a peer gets ahead of another.

On a busy machine the slowest would end alone, and the loss without faults varied from 0.20 to 0.24.
"""

BOARD = np.dtype(
    [
        ("allowed", "i8"),
        ("finishes", "?"),
        ("wants_loss", "?"),
        ("steps", "i8"),
        ("progress", "i8"),
        ("round", "i8"),
        ("hubs", "i8"),
        ("loss", "f8"),
    ]
)
"""The first three fields are orders. With `finishes`, a peer ends after its `allowed` steps."""


class Learner:
    """A perceptron with one hidden layer, and the data of one place."""

    def __init__(self, place: int, seed: int):
        torch.manual_seed(seed)
        self.model = torch.nn.Sequential(
            torch.nn.Linear(FEATURES, HIDDEN), torch.nn.ReLU(), torch.nn.Linear(HIDDEN, CLASSES)
        )
        common = np.random.default_rng(seed)
        self._centres = 0.9 * common.normal(size=(CLASSES, FEATURES))
        self._test_set = self._draw(common, np.arange(CLASSES), TEST_SAMPLES)
        self._classes = (2 * place + np.arange(2)) % CLASSES
        self._rng = np.random.default_rng([seed, 1 + place])

    def _draw(self, rng: np.random.Generator, classes: np.ndarray, count: int):
        labels = rng.choice(classes, count)
        inputs = (self._centres[labels] + rng.normal(size=(count, FEATURES))) / 2
        return torch.from_numpy(inputs).float(), torch.from_numpy(labels)

    def step(self) -> None:
        """Plain SGD. An optimizer of torch would take seconds to import its modules."""
        inputs, labels = self._draw(self._rng, self._classes, BATCH)
        self.model.zero_grad()
        cross_entropy(self.model(inputs), labels).backward()
        with torch.no_grad():
            for parameter in self.model.parameters():
                parameter -= LEARNING_RATE * parameter.grad

    def loss_of(self, model: torch.nn.Module) -> float:
        """The loss on test data of all classes."""
        inputs, labels = self._test_set
        return cross_entropy(model(inputs), labels).item()


def train(place: int, seed: int, hubs: list[str]) -> None:
    torch.set_num_threads(1)
    board = np.memmap("board", BOARD, "r+")
    row = board[place]
    learner = Learner(place, seed)
    with healmpi.Peer(
        learner.model,
        join=hubs,
        key="team.key",
        checkpoint=f"disk-{place}",
        checkpoint_every=INTERVAL_S,
        timeout=DEADLINE_S,
        linger=DEADLINE_S,
    ) as peer:
        while not row["finishes"] or row["steps"] < row["allowed"]:
            time.sleep(STEP_S)
            slowest = board["steps"][board["allowed"] > 0].min(initial=row["steps"])
            if row["steps"] < min(row["allowed"], slowest + LEAD):
                learner.step()
                peer.step()
                row["steps"] += 1
            row["progress"] = peer.progress
            row["round"] = peer.round
            row["hubs"] = len(peer.members) - 1
            if row["wants_loss"]:
                row["loss"] = learner.loss_of(peer.global_model())
                row["wants_loss"] = False
    row["progress"] = peer.progress
    row["loss"] = learner.loss_of(learner.model)


if __name__ == "__main__":
    train(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:])
