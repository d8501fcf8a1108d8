"""The folders of a member's stages, and the results in them (docs/formats.md).

    end.json        beside the last checkpoint of a stage that has ended
    notes.json      what a trainer keeps over restarts
    stage-1/        a folder like this one for each later stage
    trial-1/        and for each trial above 0

Hubs use this module, so it imports no torch.
"""

import contextlib
import glob
import json
import logging
import mmap
import os
import re
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Any

from healmpi.files.atomic import write_whole
from healmpi.files.nesting import parse_json
from healmpi.peer.checkpoint.folder import (
    END,
    GIVEN_UP,
    Folder,
    checkpoints_in,
    only_training,
    read_latest,
    read_latest_head,
)
from healmpi.peer.event_log import path_for
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.environment import StoredResult
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.stages.end import End, Result
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

NOTES = "notes.json"
STAGE_NAME = re.compile(r"stage-([1-9][0-9]*)")


def stage_folder(first: Path, number: int) -> Path:
    """first: the folder of stage 0."""
    return first / f"stage-{number}" if number else first


def _stages_in(first: Path) -> list[int]:
    names = (STAGE_NAME.fullmatch(path.name) for path in first.glob("stage-*"))
    return sorted([0, *(int(name[1]) for name in names if name)])


def last_stage_in(first: Path) -> int:
    """The last stage that has a folder."""
    return _stages_in(first)[-1]


def saved_stages_in(first: Path) -> list[int]:
    """The stages that have a checkpoint, in their order. Raises OSError."""
    folders = {number: stage_folder(first, number) for number in _stages_in(first)}
    return [number for number, path in folders.items() if path.is_dir() and checkpoints_in(path)]


def served_from(folder: Path) -> StoredResult | None:
    """What another member may take from a stage's folder. Nothing is raised."""
    with contextlib.suppress(OSError, ValueError):
        end = _end_in(folder)
        if end and end.is_common and (paths := checkpoints_in(folder)):
            with paths[0].open("rb") as file:
                checkpoint = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
            return StoredResult(end.as_json(), checkpoint)
    return None


class Store:
    """The folders that an argument `checkpoint` names. The methods raise UsageError.

    - address, are_ranks: as for `path_for`
    - key: the fingerprint of the team's key
    - first, folder: those of stage 0 and of the member's own stage
    - firsts_beside, beside: the same for other addresses
    """

    def __init__(self, checkpoint: Any, stage: StageId, address: str, are_ranks: bool, key: str):
        path_for(checkpoint, address, are_ranks, "checkpoint")
        self._template = path_of(os.fspath(checkpoint)).absolute()
        self._stage = stage
        self._address = address
        self._are_ranks = are_ranks
        self.key = key
        self.first = self._first_of(stage.trial, address)
        self.folder = stage_folder(self.first, stage.number)
        stand_in = secrets.token_hex(16)
        pattern = glob.escape(str(self._first_of(stage.trial, stand_in))).replace(stand_in, "*")
        found = {Path(name).resolve() for name in glob.glob(pattern + os.sep)}
        self.firsts_beside = sorted(found - {self.first})
        beside = (stage_folder(first, stage.number) for first in self.firsts_beside)
        self.beside = [*filter(Path.is_dir, beside)]

    def _first_of(self, trial: int, address: str) -> Path:
        template = self._template / f"trial-{trial}" if trial else self._template
        return path_for(template, address, self._are_ranks, "checkpoint")

    def top(self) -> Store:
        """That of the first stage of trial 0."""
        return Store(self._template, StageId(0, 0), self._address, self._are_ranks, self.key)

    def result(self, training: int) -> Result | None:
        """That of the member's stage, from its own folder or one beside it.

        - training: the id that the latter must have, unless the own folder has one
        """
        if result := self._result_in(self.first):
            return result
        own = read_latest_head(self.folder, "checkpoint") if self.folder.is_dir() else None
        training = own.training.id if own else training or only_training(self._ended_beside())
        for first in self.firsts_beside:
            with contextlib.suppress(UsageError):  # another member's damage stops nobody
                result = self._result_in(first)
                if not (result and result.end.is_common):
                    continue
                is_further = own is None or result.end.progress >= own.progress
                if is_further and training == result.snapshot.training.id:
                    position = own.position if own else None
                    return result._replace(snapshot=result.snapshot._replace(position=position))
        return None

    def _ended_beside(self) -> dict[Path, Snapshot]:
        heads = {}
        for folder in self.beside:
            with contextlib.suppress(UsageError):
                if _end_in(folder) and (head := read_latest_head(folder, "checkpoint")):
                    heads[folder] = head
        return heads

    def _result_in(self, first: Path) -> Result | None:
        folder = stage_folder(first, self._stage.number)
        if (end := _end_in(folder)) is None or not checkpoints_in(folder):
            return None
        snapshot = read_latest(folder, "checkpoint")
        if snapshot.progress != end.progress:  # the last checkpoint is damaged
            return None
        is_final = last_stage_in(first) > self._stage.number and not self._idle_sequel(first)
        return Result(snapshot, end, is_final)

    def _idle_sequel(self, first: Path) -> Path | None:
        """The folder of the next stage, if that is the last one, and has ended without a step."""
        number = self._stage.number + 1
        folder = stage_folder(first, number)
        end = _end_in(folder) if last_stage_in(first) == number else None
        return folder if end and not end.has_steps else None

    def keep(self, result: Result, is_saved: bool = False) -> None:
        """Mark the stage as ended. is_saved: its last model is the folder's newest checkpoint."""
        try:
            if not is_saved:
                with contextlib.closing(Folder(self.folder, key=self.key)) as folder:
                    folder.save(result.snapshot)
            write_whole(self.folder / END, result.end.as_json().encode())
            if result.is_final:
                stage_folder(self.first, self._stage.number + 1).mkdir(exist_ok=True)
        except (OSError, UsageError) as error:
            LOG.warning("the end of the training cannot be saved in %s (%s)", self.folder, error)

    def open_again(self) -> None:
        """Undo the end of the stage. After a signal it has none, but may have a sequel."""
        if sequel := self._idle_sequel(self.first):
            (self.folder / GIVEN_UP).mkdir(exist_ok=True)
            sequel.rename(self.folder / GIVEN_UP / f"{sequel.name}-{secrets.token_hex(4)}")
        if (self.folder / END).exists():
            (self.folder / END).unlink()

    def served(self, stage: StageId) -> StoredResult | None:
        """What another member may take of any stage. Any thread may ask, and nothing is raised."""
        return served_from(stage_folder(self._first_of(stage.trial, self._address), stage.number))

    def notes(self) -> Any:
        return _parsed(self.folder / NOTES, parse_json)

    def keep_notes(self, notes: Any) -> None:
        with contextlib.suppress(OSError):  # the writer of checkpoints tells of a full disk
            write_whole(self.folder / NOTES, json.dumps(notes).encode())


def _end_in(folder: Path) -> End | None:
    return _parsed(folder / END, End.from_json)


def _parsed(path: Path, parse: Callable[[bytes], Any]) -> Any:
    """None if the file is missing. Raises UsageError."""
    try:
        return parse(path.read_bytes()) if os.path.isfile(path) else None
    except (OSError, ValueError) as error:
        why = f"{path.name} cannot be read ({error}); restore a copy, or remove that file"
        raise UsageError("checkpoint", str(path.parent), why) from None
