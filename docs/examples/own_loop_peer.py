"""Trains a classifier on an npz file with the arrays x, y, x_test and y_test.

A row of x has the features of a sample, and y has its class, from 0.
"""

import argparse

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from healmpi import Peer

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("data", help="the npz file")
parser.add_argument("output", help="the file for the trained state_dict")
parser.add_argument("--classes", type=int, default=10)
parser.add_argument("--epochs", type=int, default=100)
parser.add_argument("--listen", help="HOST:PORT of this peer")
parser.add_argument("--join", nargs="+", help="HOST:PORT of running peers")
args = parser.parse_args()

with np.load(args.data) as file:
    x_train, x_test = (torch.tensor(file[name]).float().flatten(1) for name in ("x", "x_test"))
    y_train, y_test = (torch.tensor(file[name]).long() for name in ("y", "y_test"))
loader = DataLoader(TensorDataset(x_train, y_train), batch_size=32, shuffle=True)

model = nn.Sequential(nn.Linear(x_train.shape[1], 64), nn.ReLU(), nn.Linear(64, args.classes))
optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.epochs)

with Peer(model, optimizer=optimizer, listen=args.listen, join=args.join, key="team.key") as peer:
    for _ in range(args.epochs):
        for x, y in loader:
            optimizer.zero_grad()
            nn.functional.cross_entropy(model(x), y).backward()
            optimizer.step()
            peer.step()
        scheduler.step()

with torch.no_grad():
    print(f"test accuracy {(model(x_test).argmax(1) == y_test).float().mean():.4f}")
torch.save(model.state_dict(), args.output)
