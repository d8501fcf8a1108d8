"""The state with which a peer begins: that of its checkpoint, or its model if that is further."""

from __future__ import annotations

import logging

from healmpi.peer.admission import Belongings
from healmpi.peer.checkpoints import Folder
from healmpi.peer.model.borrowed import BorrowedModel
from healmpi.peer.snapshot import Snapshot
from healmpi.peer.start import adapted, misfit, state_of
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


def start_of(model: BorrowedModel, own: Belongings, steps: int, folder: Folder | None) -> Snapshot:
    """steps: those of the model. Raises UsageError."""
    if folder is not None and (saved := folder.load()) is not None:
        if why := misfit(saved, own):
            expected = "expected a new folder, or one of this model"
            raise UsageError("checkpoint", str(folder.path), f"{expected}, but {why}")
        if saved.progress >= steps:
            LOG.info("the checkpoint in %s has %d steps", folder.path, saved.progress)
            return adapted(saved, own)
    return state_of(model, own, steps)
