"""Trains a classifier with Lightning, as one peer, on an npz file with the arrays x and y.

A row of x has the features of a sample, and y has its class, from 0.
"""

import argparse

import lightning
import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from healmpi.peer.integrations.lightning import PeerCallback


class Classifier(lightning.LightningModule):
    def __init__(self, features, classes):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(features, 64), nn.ReLU(), nn.Linear(64, classes))

    def training_step(self, batch):
        x, y = batch
        loss = nn.functional.cross_entropy(self.layers(x), y)
        self.log("loss", loss)
        return loss

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.05, momentum=0.9)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", help="the npz file")
    parser.add_argument("output", help="the file for the checkpoint")
    parser.add_argument("--classes", type=int, default=10)
    parser.add_argument("--epochs", type=int, default=100, help="passes over this site's data")
    parser.add_argument("--devices", type=int, default=1, help="processes at this site")
    parser.add_argument("--listen", help="HOST:PORT of this peer")
    parser.add_argument("--join", nargs="+", help="HOST:PORT of running peers")
    parser.add_argument("--checkpoint", help="a folder for the team's state, to continue from")
    parser.add_argument("--log", help="an HDF5 file for the peer's rounds and the loss")
    args = parser.parse_args()

    with np.load(args.data) as file:
        x = torch.tensor(file["x"]).float().flatten(1)
        y = torch.tensor(file["y"]).long()
    callback = PeerCallback(
        listen=args.listen, join=args.join, key="team.key", checkpoint=args.checkpoint, log=args.log
    )
    trainer = lightning.Trainer(
        devices=args.devices,
        max_epochs=args.epochs,
        enable_checkpointing=False,
        callbacks=[callback],
    )
    loader = DataLoader(TensorDataset(x, y), batch_size=32, shuffle=True)
    trainer.fit(Classifier(x.shape[1], args.classes), loader)
    trainer.save_checkpoint(args.output)


if __name__ == "__main__":
    main()
