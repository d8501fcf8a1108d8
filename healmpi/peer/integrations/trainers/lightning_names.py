"""What the callback needs of Lightning, which is published under two names with separate classes."""

from __future__ import annotations

from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING or find_spec("lightning") or not find_spec("pytorch_lightning"):
    from lightning.pytorch import Callback, LightningModule, Trainer
    from lightning.pytorch.utilities.data import extract_batch_size
else:
    from pytorch_lightning import Callback, LightningModule, Trainer
    from pytorch_lightning.utilities.data import extract_batch_size

__all__ = ["Callback", "LightningModule", "Trainer", "extract_batch_size"]


def is_instance(value: Any, class_name: str) -> bool:
    return any(kind.__name__ == class_name for kind in type(value).__mro__)


def callbacks_of(trainer: Any, *class_names: str) -> list[Any]:
    return [one for one in trainer.callbacks if any(is_instance(one, n) for n in class_names)]
