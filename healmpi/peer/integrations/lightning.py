"""Makes a Lightning trainer a peer, with one process or with several (docs/sites.md)."""

from __future__ import annotations

from typing import Any

from lightning.pytorch import Callback, LightningModule, Trainer
from lightning.pytorch.callbacks import StochasticWeightAveraging
from lightning.pytorch.utilities.data import extract_batch_size

from healmpi.api.peer import Peer
from healmpi.peer.integrations.sites.process_group import default_group


class PeerCallback(Callback):
    """A callback that makes all processes of a Lightning trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model.

    Lightning's checkpoints keep `peer.progress`, which is the default of `progress` after resuming.
    It reports samples if `rule.weighting` needs them. On SIGTERM the peer saves, and Lightning
    then stops as usual. Once the training has begun, it runs before all other callbacks, since
    these may put other weights than the trained ones into the model.

    - peer: None until the training begins
    """

    def __init__(self, **arguments: Any):
        self.arguments = arguments
        self.peer: Peer | None = None
        self._steps = 0
        self._samples = 0
        self._is_training = False
        self._loaded_progress: int | None = None  # until a peer has begun with it

    @property
    def _progress(self) -> int:
        if self._loaded_progress is not None:
            return self._loaded_progress
        return 0 if self.peer is None else self.peer.progress

    def state_dict(self) -> dict[str, Any]:
        return {"progress": self._progress}

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._loaded_progress = state_dict["progress"]

    def on_train_start(self, trainer: Trainer, module: LightningModule) -> None:
        """Join the team. The trainer has loaded its checkpoint by now."""
        defaults = {"process_group": default_group(module)}
        if trainer.global_step:
            # A checkpoint that was written without this callback has only the trainer's count.
            defaults["progress"] = self._progress or trainer.global_step
        self.peer = Peer(module, **defaults | self.arguments)
        self._loaded_progress = None
        self._steps = trainer.global_step
        self._samples = 0
        self._is_training = True
        _move_to_front(self, trainer)

    def on_train_epoch_start(self, trainer: Trainer, module: LightningModule) -> None:
        if _only_renews_statistics(trainer):
            self.on_train_end(trainer, module)

    def on_train_batch_end(
        self, trainer: Trainer, module: LightningModule, outputs: Any, batch: Any, index: int
    ) -> None:
        assert self.peer is not None
        if not self._is_training:
            return
        if self.peer.needs_samples:
            self._samples += extract_batch_size(batch)
        if trainer.global_step > self._steps:  # not while gradients accumulate
            self.peer.step(self._samples)
            self._steps = trainer.global_step
            self._samples = 0

    def on_train_end(self, trainer: Trainer, module: LightningModule) -> None:
        if self.peer is not None and self._is_training:
            self._is_training = False
            self.peer.close()

    def on_exception(self, trainer: Trainer, module: LightningModule, error: BaseException) -> None:
        if self.peer is not None:
            self.peer.__exit__(type(error))


def _move_to_front(callback: Callback, trainer: Any) -> None:
    """Make a callback the first, in a new list: the trainer is iterating over the present one."""
    trainer.callbacks = sorted(trainer.callbacks, key=lambda other: other is not callback)


def _only_renews_statistics(trainer: Any) -> bool:
    """Whether this is the epoch that SWA adds to run BatchNorm with its own weights."""
    return any(
        isinstance(callback, StochasticWeightAveraging)
        and 0 <= callback.swa_end < trainer.current_epoch
        for callback in trainer.callbacks
    )
