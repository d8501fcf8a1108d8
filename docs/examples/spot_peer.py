"""Trains a classifier on a machine that may be taken away. The same command continues the training.

The npz file has the arrays x and y. A row of x has the features of a sample, and y has its class.
"""

import argparse
import math

import numpy as np
import torch
from torch import nn

import healmpi

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("data", help="the npz file")
parser.add_argument("output", help="the file for the trained state_dict")
parser.add_argument("--classes", type=int, default=10)
parser.add_argument("--steps", type=int, default=100_000, help="of all peers together")
parser.add_argument("--join", nargs="+", required=True, help="HOST:PORT of hubs")
parser.add_argument("--checkpoint", default="checkpoint", help="a folder for this peer alone")
args = parser.parse_args()

with np.load(args.data) as file:
    x = torch.tensor(file["x"]).float().flatten(1)
    y = torch.tensor(file["y"]).long()

model = nn.Sequential(nn.Linear(x.shape[1], 64), nn.ReLU(), nn.Linear(64, args.classes))
optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)

with healmpi.Peer(
    model, optimizer=optimizer, join=args.join, key="team.key", checkpoint=args.checkpoint
) as peer:
    print(f"starting after {peer.progress} of {args.steps} steps")
    # The scheduler's own count would begin at 0 after each restart.
    scheduler = torch.optim.lr_scheduler.LambdaLR(
        optimizer, lambda _: (1 + math.cos(math.pi * peer.progress / args.steps)) / 2
    )
    while peer.progress < args.steps:
        batch = torch.randint(len(x), (32,))
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x[batch]), y[batch]).backward()
        optimizer.step()
        peer.step()
        scheduler.step()

torch.save(model.state_dict(), args.output)
