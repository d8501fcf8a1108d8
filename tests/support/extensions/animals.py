"""Factories of data sets that name their classes, and of networks for them."""

import torch


class Folder(torch.utils.data.Dataset):
    def __init__(self, *classes):
        self.class_to_idx = {name: number for number, name in enumerate(classes)}

    def __len__(self):
        return 20

    def __getitem__(self, item):
        return torch.eye(2)[item % 2], item % 2


def shifted():
    return Folder("cat", "dog") + Folder("dog", "fox"), Folder("cat", "dog")


def aligned():
    return Folder("cat", "dog") + Folder("cat", "dog"), Folder("cat", "dog")


def logits():
    return torch.nn.Sequential(torch.nn.Linear(2, 2))


def probabilities():
    return logits().append(torch.nn.Softmax(1))
