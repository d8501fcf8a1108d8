"""Reseeds the loaders of a Lightning trainer, which has begun to read them before a peer joins."""

from __future__ import annotations

from typing import Any

from torch.utils.data import DataLoader, IterableDataset

from healmpi.peer.integrations.trainers.reseeding import reseed_loader


def reseed_loaders(trainer: Any, seed: int) -> None:
    for loader in trainer.fit_loop._combined_loader.flattened:
        reseed_loader(loader, seed)


def restart_loaders(trainer: Any) -> None:
    """Replace the first iterator and its workers, which have drawn from the old seeds."""
    loop = trainer.fit_loop
    is_resumed = trainer.ckpt_path is not None
    if all(_can_restart(loader, is_resumed) for loader in loop._combined_loader.flattened):
        loop._data_fetcher.teardown()
        iter(loop._data_fetcher)


def _can_restart(loader: Any, is_resumed: bool) -> bool:
    """A stream may lose what was prefetched, and a stateful loader its restored position."""
    if not isinstance(loader, DataLoader) or isinstance(loader.dataset, IterableDataset):
        return False
    return not (is_resumed and hasattr(loader, "load_state_dict"))
