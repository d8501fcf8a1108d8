"""The state with which a peer begins: that of a checkpoint, or its model if that is further.

With `{peer}` in the name of its folder, a peer that returns under another address has a new folder.
So it also reads those beside it, and never changes them.
"""

import contextlib
import json
import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.peer.checkpoint.folder import only_training, read_latest, read_latest_head
from healmpi.peer.checkpoint.local_file import restore_local
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.schema import SchemaMismatch
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import UNKNOWN
from healmpi.peer.shared_state import NO_POSITION
from healmpi.peer.training.initial_state import adapted, misfit, state_of
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried.buffer_roles import can_follow
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

LONGEST_POSITION = 2**16


class Restart(NamedTuple):
    """What a peer's checkpoint says of its own earlier life.

    - position: `Peer.position`, as JSON
    - steps_without_position: the progress of a checkpoint from a version that saved none
    """

    position: str = NO_POSITION
    steps_without_position: int = 0


def position_as_json(position: Any) -> str:
    """Raises UsageError."""
    with contextlib.suppress(TypeError, ValueError, RecursionError):
        text = json.dumps(position, allow_nan=False)
        if len(text) <= LONGEST_POSITION:
            parse_json(f"[{text}]")  # it lies one level deep in the checkpoint
            return text
    why = f"expected plain numbers, texts, lists and dictionaries, in {LONGEST_POSITION} bytes of JSON"
    raise UsageError("position", type(position).__name__, why)


def start_of(
    model: BorrowedModel,
    own: ModelInfo,
    steps: int,
    writer: CheckpointWriter | None,
    neighbours: Sequence[Path] = (),
    global_step: int | None = None,
    training_id: int = UNKNOWN,
) -> tuple[Snapshot, Restart]:
    """The most trained state among a peer's model and its checkpoints. Raises UsageError.

    The model gets the local layers of the peer's own folder, unless it is further than that.

    - steps, global_step: how many the model has been trained for, as in `state_of`
    - neighbours: the checkpoint folders of other addresses
    - training_id: of the only training that an empty folder takes from those
    """
    if writer is None:
        return state_of(model, own, steps, global_step), Restart()
    folder = writer.folder
    saved = folder.load()
    check_fit(saved, own)
    further = _further_beside(saved, _heads_in(neighbours, model, own), training_id)
    check_fit(further, own)
    if steps <= (saved.progress if saved else 0):
        restore_local(model, folder.path)
    best = saved if further is None else folder.as_start(further)
    if best is None:
        return state_of(model, own, steps, global_step), Restart()

    if best.progress >= steps:
        LOG.info("the checkpoint in %s has %d steps", best.folder, best.progress)
        start = adapted(best, own)
        winner = f"the checkpoint in {best.folder}"
    else:
        training = best.training._replace(history=())
        start = state_of(model, own, steps, global_step)
        start = start._replace(training=training, keeps_mean=best.keeps_mean)
        winner = "your model"
    if saved is not None and not start.training.contains(saved.training):
        LOG.warning(
            "%s has %d steps, so it replaces the checkpoint of %d steps, which is kept in %s",
            winner,
            start.progress,
            saved.progress,
            writer.queue_backup(saved),
        )
    return start, _restart_from(saved)


def _restart_from(own: Snapshot | None) -> Restart:
    if own is None:
        return Restart()
    if own.position is None:
        return Restart(steps_without_position=own.progress)
    return Restart(own.position)


def check_fit(saved: Snapshot | None, own: ModelInfo) -> None:
    if saved is not None and (why := misfit(saved, own)):
        expected = "expected a new folder, or one of this model"
        if number := StageId.of(own.schema.description).number:
            why += f". To begin only stage {number} anew, move that folder away on each machine"
        error = SchemaMismatch("checkpoint", str(saved.folder), f"{expected}, but {why}")
        raise error.between(own.schema.of_model, saved.schema.of_model)


def _further_beside(
    saved: Snapshot | None, heads: dict[Path, Snapshot], wanted: int
) -> Snapshot | None:
    """The furthest checkpoint of the same training, if it is further than the peer's own."""
    if not heads:
        return None
    training = saved.training.id if saved else wanted or only_training(heads)
    related = [path for path, head in heads.items() if head.training.id == training]
    least = saved.progress if saved else 0
    for path in sorted(related, key=lambda path: -heads[path].progress):
        if heads[path].progress <= least:
            break
        try:
            further = read_latest(path, "checkpoint")
        except UsageError as error:
            _warn_of_unreadable(path, error)
            continue
        if further.progress > least:
            return further
    return None


def _heads_in(
    neighbours: Sequence[Path], model: BorrowedModel, own: ModelInfo
) -> dict[Path, Snapshot]:
    """The metadata of each folder's newest checkpoint, if that is of this model."""
    heads = {}
    for path in neighbours:
        try:
            head = read_latest_head(path, "checkpoint")
        except UsageError as error:
            _warn_of_unreadable(path, error)
            continue
        if head is None:
            continue
        why = misfit(head, own)
        if why and not can_follow(model.module, own.schema.of_model, head.schema.of_model):
            LOG.warning("the checkpoint in %s is not used, since %s", path, why)
        else:
            heads[path] = head
    return heads


def _warn_of_unreadable(path: Path, error: UsageError) -> None:
    LOG.warning("the checkpoint in %s is not used: %s", path, error)
