"""A private Peer whose noise is too faint to hide its gradients, and networks for it."""

import contextlib

import torch
from support.peer.peers import Team
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector
from torch.utils.data import DataLoader, TensorDataset

FAINT = {"privacy.unit": "sample", "privacy.noise": 1e-9, "privacy.clip_norm": 1e3}


def weights_of(model):
    return parameters_to_vector(model.parameters()).detach().float()


def usual_step(model, optimizer, x, y):
    optimizer.zero_grad()
    cross_entropy(model(x), y).backward()
    optimizer.step()


@contextlib.contextmanager
def private_loop(folder, model, x, y, options=FAINT, batch_size=None, **arguments):
    """Yields the peer, its optimizer and its loader. By default each batch has all samples."""
    folder.mkdir(exist_ok=True)
    loader = DataLoader(TensorDataset(x, y), batch_size=batch_size or len(y))
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    with Team(folder, options) as team:
        peer = team.add(0, model=model)
        yield peer, *peer.make_private(optimizer, loader, **arguments)


def train_privately(folder, model, x, y, step=usual_step, steps=1, options=FAINT):
    with private_loop(folder, model, x, y, options) as (peer, optimizer, loader):
        for _ in range(steps):
            for batch in loader:
                step(model, optimizer, *batch)
                peer.step()


class Apply(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, x):
        return self.function(x)
