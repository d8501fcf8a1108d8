"""The checkpoints and results of a dedicated hub, laid out as those of a peer (stages/store.py).

Only its first trial differs: whatever its number, it lies in the folder itself.
"""

import contextlib
import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from healmpi.files import atomic
from healmpi.peer.checkpoint.file_format import Damaged, LaterVersion, read_snapshot
from healmpi.peer.checkpoint.folder import END, Folder, next_checkpoint_in, read_latest_head
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.protocol.description import StageId, printable
from healmpi.peer.protocol.environment import Environment, StoredResult
from healmpi.peer.stages.end import End
from healmpi.peer.stages.store import saved_stages_in, served_from, stage_folder
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

ARGUMENT = "--checkpoint"
TRIAL_NAME = re.compile(r"trial-([1-9][0-9]*)")
DRAFT = "result.tmp"

MOST_STAGES = 1000
"""It collects the results of so many stages before its own."""


class _Arrival(NamedTuple):
    """A result that is under way."""

    stage: StageId
    end: str
    size_bytes: int
    draft: Path


class _Announced:
    """Stands in for a checkpoint that is under way. It has no bytes yet, so receivers wait."""

    def __init__(self, size_bytes: int):
        self._size_bytes = size_bytes

    def __len__(self) -> int:
        return self._size_bytes

    def __getitem__(self, part: slice) -> bytes:
        return b""


class HubFolders:
    """The folders of all stages, and a Shelf (result_fetch.py) for those before the present one.

    - top: that of `--checkpoint`. Its lock covers those inside
    - interval: the ticks between two checkpoints
    - present: the folder of the stage that was opened last
    """

    def __init__(self, top: Folder, interval: int):
        self._top = top
        self._interval = interval
        self._root = top.path
        self._first_trial = 0
        self._kept: set[StageId] = set()
        self._arrival: _Arrival | None = None
        self.present: Folder | None = None
        self.lacking: list[StageId] = []
        if numbers := saved_stages_in(top.path):
            head = read_latest_head(stage_folder(top.path, numbers[-1]), ARGUMENT)
            self._first_trial = StageId.of(head.schema.description).trial if head else 0

    def _path_of(self, stage: StageId) -> Path:
        is_first = stage.trial == self._first_trial
        return stage_folder(self._root / ("" if is_first else f"trial-{stage.trial}"), stage.number)

    def _saved(self) -> list[StageId]:
        names = (TRIAL_NAME.fullmatch(path.name) for path in self._root.glob("trial-*"))
        trials = sorted({self._first_trial, *(int(name[1]) for name in names if name)})
        return [
            StageId(trial, number)
            for trial in trials
            for number in saved_stages_in(self._path_of(StageId(trial, 0)))
        ]

    def last_saved(self) -> StageId | None:
        return max(self._saved(), default=None)

    # The present stage.

    def open(self, stage: StageId, environment: Environment) -> Environment:
        """Begin a stage. Returns the surroundings of its hub. Raises UsageError."""
        self.close()
        saved = self._saved()
        if not saved:
            self._first_trial = stage.trial
        numbers = range(max(0, stage.number - MOST_STAGES), stage.number)
        earlier = {other for other in saved if other < stage}
        self._kept = {*filter(self._has_result, earlier)}
        earlier.update(StageId(stage.trial, number) for number in numbers)
        self.lacking = sorted(earlier - self._kept)
        self.present = self._folder_of(stage)
        writer = CheckpointWriter(self.present, self._interval)
        return environment._replace(writer=writer, results=self._served)

    def _folder_of(self, stage: StageId) -> Folder:
        path = self._path_of(stage)
        return self._top if path == self._top.path else Folder(path, ARGUMENT, self._top.key)

    def close(self) -> None:
        """Leave the present stage."""
        self.break_off()
        if self.present and self.present is not self._top:
            self.present.close()
        self.present = None

    # Results.

    def _has_result(self, stage: StageId) -> bool:
        """A stage that was opened again has the end of its earlier model."""
        folder = self._path_of(stage)
        with contextlib.suppress(UsageError):  # a member sends it again
            if (stored := served_from(folder)) and (head := read_latest_head(folder, ARGUMENT)):
                return head.progress == End.from_json(stored.end).progress
        return False

    def _served(self, stage: StageId) -> StoredResult | None:
        if (arrival := self._arrival) and arrival.stage == stage:
            return StoredResult(arrival.end, _Announced(arrival.size_bytes))
        return served_from(self._path_of(stage)) if stage in self._kept else None

    def begin(self, stage: StageId, end: str, size_bytes: int) -> None:
        with self._given_up_on_error(stage):
            End.from_json(end)
            draft = self._path_of(stage) / DRAFT
            draft.parent.mkdir(parents=True, exist_ok=True)
            draft.write_bytes(b"")
            self._arrival = _Arrival(stage, end, size_bytes, draft)

    def append(self, data: bytes) -> None:
        arrival = self._arrival
        assert arrival is not None
        with self._given_up_on_error(arrival.stage), arrival.draft.open("ab") as file:
            file.write(data[: arrival.size_bytes - file.tell()])
            if file.tell() == arrival.size_bytes:
                file.flush()
                os.fsync(file.fileno())
                self._keep(arrival)

    def _keep(self, arrival: _Arrival) -> None:
        """It becomes the newest checkpoint of its stage. The hub's own stay."""
        stage, end, _, draft = arrival
        head = read_snapshot(draft, keeps_values=False)
        found = StageId.of(head.schema.description), head.progress
        if found != (stage, End.from_json(end).progress):
            raise ValueError("its checkpoint is not the last one of that stage")
        draft.rename(next_checkpoint_in(draft.parent))
        atomic.write_whole(draft.parent / END, end.encode())
        self._arrival = None
        self._kept.add(stage)
        self.lacking.remove(stage)
        LOG.info("the hub keeps the result of stage %d", stage.number)

    def break_off(self) -> None:
        if self._arrival is not None:
            with contextlib.suppress(OSError):
                self._arrival.draft.unlink()
            self._arrival = None

    @contextlib.contextmanager
    def _given_up_on_error(self, stage: StageId) -> Iterator[None]:
        """The training goes on without that result. The next stage or start asks for it again."""
        try:
            yield
        except (OSError, ValueError, Damaged, LaterVersion) as error:
            self.break_off()
            self.lacking.remove(stage)
            why = printable(str(error))
            LOG.warning("the hub cannot keep the result of stage %d (%s)", stage.number, why)
