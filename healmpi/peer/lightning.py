"""Makes a Lightning trainer a peer, with one process or with several (docs/sites.md)."""

from __future__ import annotations

from typing import Any

from lightning.pytorch import Callback, LightningModule, Trainer
from lightning.pytorch.utilities.data import extract_batch_size

from healmpi.api.peer import Peer
from healmpi.learning.sites.ranks import default_group


class PeerCallback(Callback):
    """It takes the arguments of `healmpi.Peer` except the model. All processes are one peer.

    - peer: None until the training begins
    """

    def __init__(self, **arguments: Any):
        self.arguments = arguments
        self.peer: Peer | None = None
        self._steps = 0
        self._samples = 0

    def on_train_start(self, trainer: Trainer, module: LightningModule) -> None:
        """The trainer has loaded its checkpoint by now."""
        self.peer = Peer(module, **{"process_group": default_group(module)} | self.arguments)
        self._steps = trainer.global_step
        self._samples = 0

    def on_train_batch_end(
        self, trainer: Trainer, module: LightningModule, outputs: Any, batch: Any, index: int
    ) -> None:
        assert self.peer is not None
        if self.peer.needs_samples:
            self._samples += extract_batch_size(batch)
        if trainer.global_step > self._steps:  # not while gradients accumulate
            self.peer.step(self._samples)
            self._steps = trainer.global_step
            self._samples = 0

    def on_train_end(self, trainer: Trainer, module: LightningModule) -> None:
        if self.peer is not None:
            self.peer.close()

    def on_exception(self, trainer: Trainer, module: LightningModule, error: BaseException) -> None:
        if self.peer is not None:
            self.peer.__exit__(type(error))
