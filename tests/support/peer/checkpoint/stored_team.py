"""Stores a team's checkpoint, from which every later version must continue (test_stored_teams.py).

    python tests/support/peer/checkpoint/stored_team.py tests/support/team_checkpoints/learnt-FORMAT

Run it when the format is raised. Two peers learn four classes, with BatchNorm and an outer momentum.
"""

import shutil
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

import numpy as np
import torch
from support.peer.peers import Team
from torch import nn

OPTIONS = {"run.algorithm": "heal-fast", "rule.outer": "nesterov", "learner.local_steps": 5}
ROUNDS = 10

LABELS = torch.arange(200) % 4
NOISE = torch.from_numpy(np.random.RandomState(0).normal(size=(200, 4))).float()
INPUTS = 5 * nn.functional.one_hot(LABELS) + NOISE


def new_model():
    return nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 4))


def train(team):
    """Make a step in each model. Return whether the team has had its rounds."""
    for number, model in team.models.items():
        half = slice(100 * number, 100 * (number + 1))
        model.zero_grad()
        nn.functional.cross_entropy(model(INPUTS[half]), LABELS[half]).backward()
        for parameter in model.parameters():
            parameter.data -= 0.05 * parameter.grad
    return team.peers[0].round >= ROUNDS


def store(target):
    with tempfile.TemporaryDirectory() as scratch, Team(Path(scratch), OPTIONS) as team:
        state = Path(scratch, "state")
        team.add(0, model=new_model(), checkpoint=state)
        team.add(1, [0], new_model())
        team.until(lambda: train(team))
        team.finish()
        target.mkdir()
        shutil.copy(max(state.glob("*.npz")), target)


if __name__ == "__main__":
    store(Path(sys.argv[1]))
