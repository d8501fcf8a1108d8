"""The usual augmentation of images: random crops and horizontal flips (He et al. 2016, 4.2)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from healmpi.datasets.data import Dataset
from healmpi.settings import UsageError, option

if TYPE_CHECKING:
    import torch

NONE, CROP, FLIP, BOTH = "none", "crop", "flip", "crop+flip"


def augment_option() -> Any:
    """The option `data.augment`."""
    return option(
        NONE,
        "Random changes to each training image, drawn anew whenever it is used.",
        choices=(NONE, CROP, FLIP, BOTH),
        meanings={
            NONE: "no changes",
            CROP: "shifted by up to an eighth of each side, 4 pixels of 32; the border is 0 after scaling",
            FLIP: "left and right are swapped in half of the images",
            BOTH: "both, as is usual for CIFAR",
        },
    )


def augmented(data: Dataset, kind: str) -> Dataset:
    """The data with the changes that `data.augment` names, before those of the data set itself.

    Raises UsageError if the samples are not images.
    """
    if kind == NONE:
        return data
    if len(data.input_shape) != 3 or data.train_y.ndim > 2:
        allowed = f"expected {NONE!r} unless the samples are images, and their targets are not"
        raise UsageError("data.augment", kind, allowed)
    return replace(data, augment=_Augment(kind, data.augment))


@dataclass(frozen=True, slots=True)
class _Augment:
    """The changes that `data.augment` names, then those of the data set itself."""

    kind: str
    own: Callable[[torch.Tensor, torch.Tensor], Any] | None

    def __call__(self, x: torch.Tensor, targets: torch.Tensor) -> Any:
        x = cropped(x) if self.kind in (CROP, BOTH) else x
        x = flipped(x) if self.kind in (FLIP, BOTH) else x
        return self.own(x, targets) if self.own else (x, targets)


def may_mix(data: Dataset) -> bool:
    """Whether the data set changes batches with its own code, which may mix samples."""
    return (data.augment.own if isinstance(data.augment, _Augment) else data.augment) is not None


def cropped(x: torch.Tensor) -> torch.Tensor:
    """A random part of each padded image, of the same size. x: [batch, ..., rows, columns]."""
    import torch

    rows, columns = x.shape[-2:]
    above, beside = max(1, rows // 8), max(1, columns // 8)
    padded = torch.nn.functional.pad(x, (beside, beside, above, above))
    tops, lefts = (torch.randint(2 * most + 1, (len(x),)).tolist() for most in (above, beside))
    corners = zip(padded, tops, lefts, strict=True)
    return torch.stack([one[..., i : i + rows, j : j + columns] for one, i, j in corners])


def flipped(x: torch.Tensor) -> torch.Tensor:
    """The images, each mirrored with probability 1/2. x: [batch, ..., rows, columns]."""
    import torch

    chosen = torch.rand((len(x), *[1] * (x.ndim - 1))) < 0.5
    return torch.where(chosen.to(x.device), x.flip(-1), x)
