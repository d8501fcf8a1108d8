"""Trains a classifier with accelerate, as one peer, on an npz file with the arrays x and y.

A row of x has the features of a sample, and y has its class, from 0. All peers may have the same file.
"""

import argparse

import numpy as np
import torch
from accelerate import Accelerator
from torch import distributed, nn
from torch.utils.data import DataLoader, TensorDataset

import healmpi

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("data", help="the npz file")
parser.add_argument("output", help="the file for the trained state_dict")
parser.add_argument("--classes", type=int, default=10)
parser.add_argument("--updates", type=int, default=2000, help="of all peers together")
parser.add_argument("--rate", type=float, default=0.05, help="the first learning rate")
parser.add_argument("--cpu", action="store_true", help="needed for several processes without GPUs")
parser.add_argument("--listen", help="HOST:PORT of this peer")
parser.add_argument("--join", nargs="+", help="HOST:PORT of running peers")
args = parser.parse_args()

with np.load(args.data) as file:
    features = torch.tensor(file["x"]).float().flatten(1)
    data = TensorDataset(features, torch.tensor(file["y"]).long())

accelerator = Accelerator(gradient_accumulation_steps=4, cpu=args.cpu)
model = nn.Sequential(nn.Linear(features.shape[1], 64), nn.ReLU(), nn.Linear(64, args.classes))
optimizer = torch.optim.SGD(model.parameters(), lr=args.rate, momentum=0.9)
model, optimizer = accelerator.prepare(model, optimizer)

with healmpi.Peer(
    model,
    optimizer=optimizer,  # the prepared one, which knows when it updates
    process_group=distributed.group.WORLD if accelerator.num_processes > 1 else None,
    listen=args.listen,
    join=args.join,
    key="team.key",
) as peer:
    # Each peer has its own order, and accelerate divides that among the peer's processes.
    order = torch.Generator().manual_seed(peer.seed)
    loader = accelerator.prepare(DataLoader(data, batch_size=8, shuffle=True, generator=order))

    while peer.progress < args.updates:
        for x, y in loader:
            # A prepared scheduler would count only this peer's updates, once for each process.
            for group in optimizer.param_groups:
                group["lr"] = args.rate * max(0, 1 - peer.progress / args.updates)
            with accelerator.accumulate(model):
                accelerator.backward(nn.functional.cross_entropy(model(x), y))
                optimizer.step()
                optimizer.zero_grad()
                peer.step(samples=len(x))
            if accelerator.sync_gradients and peer.progress >= args.updates:
                break

accelerator.save(accelerator.unwrap_model(model).state_dict(), args.output)
accelerator.end_training()
