"""Random crops and flips of training images."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from support.datasets.image_files import configured, loaded

from healmpi.job.ranks import Ranks
from healmpi.learning.augmentation import augmented, cropped, flipped
from healmpi.runs.preparation import prepare
from healmpi.settings import UsageError


def test_crops_shift_each_image_by_up_to_4_of_32_pixels():
    torch.manual_seed(0)
    x = torch.zeros(1500, 2, 32, 32)
    x[:, :, 10, 20] = 1
    spots = cropped(x).nonzero()[:, 2:].reshape(-1, 2, 2)
    assert torch.equal(spots[:, 0], spots[:, 1])
    wanted = {(10 + down, 20 + right) for down in range(-4, 5) for right in range(-4, 5)}
    assert {*map(tuple, spots[:, 0].tolist())} == wanted


def test_half_of_the_images_are_mirrored():
    torch.manual_seed(0)
    found = flipped(torch.tensor([[[[1.0, 2], [3, 4]]]]).repeat(1000, 1, 1, 1)).flatten(1)
    kinds, counts = np.unique(found, axis=0, return_counts=True)
    assert kinds.tolist() == [[1, 2, 3, 4], [2, 1, 4, 3]] and 450 < counts[0] < 550


@pytest.mark.parametrize(("kind", "different"), [("crop", 9), ("flip", 2), ("crop+flip", 18)])
def test_the_option_reaches_the_learner_of_any_images(kind, different):
    data = prepare(configured(f"data.augment={kind}"), Ranks()).learner.dataset
    torch.manual_seed(0)
    x, y = data.augment(torch.rand(1, 1, 8, 8).repeat(500, 1, 1, 1), torch.arange(500))
    assert len(x.unique(dim=0)) == different and torch.equal(y, torch.arange(500))


def test_tables_cannot_be_augmented():
    with pytest.raises(UsageError, match=r"data\.augment = 'flip' .* samples are images"):
        augmented(loaded("data.dataset=synthetic"), "flip")
