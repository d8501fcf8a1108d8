"""What stands in for the Session of a stage that has ended. It has the result, and no team."""

import contextlib
import math
import secrets
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.peer.checkpoint.local_file import restore_local
from healmpi.peer.checkpoint.resume import Restart
from healmpi.peer.protocol.description import StageId
from healmpi.peer.session import SEED_BITS, Status
from healmpi.peer.shared_state import NO_POSITION, Place
from healmpi.peer.shutdown import SHUTDOWN
from healmpi.peer.stages.end import Result
from healmpi.peer.status import TeamStatus, status_of
from healmpi.peer.training.accumulation import Accumulation
from healmpi.peer.training.model.borrowed import BorrowedModel


class EndedStage:
    """Loads a result, and keeps the model at it. Its methods are those of Session.

    A loop that does not ask for the global step still runs. Each of its steps is undone.

    - first: the global step at which the loop comes to this stage, as after unfreezing
    - reached: the global step of the loop so far
    - folder: has the peer's local layers; None if the model has the latest ones
    - is_outrun: the loop has had more steps than the stage
    """

    shutdowns = 0
    place = Place()

    def __init__(
        self,
        model: BorrowedModel,
        result: Result,
        optimizer: Any,
        first: int,
        reached: int,
        folder: Path | None,
    ):
        self._folder = folder
        self._model = model
        self.result = result
        self._accumulation = Accumulation(optimizer)
        self._seed = secrets.randbits(SEED_BITS)
        self._steps = first
        self.is_open = True
        change_at = result.end.change_at
        # The script may make its change at the end of the step before.
        self.global_step = result.end.global_step if change_at is None else change_at - 1
        self.global_step = max(self.global_step, reached)
        self._progress = result.end.progress
        self._load()

    def _load(self) -> None:
        snapshot = self.result.snapshot
        start = 0
        for fragment in snapshot.fragments:
            self._model.load(fragment, exactly=True, start=start)
            start += len(fragment)
        with contextlib.suppress(ValueError):  # as for a newcomer
            self._model.load_carried(snapshot.carried)
        if self._folder is not None:
            restore_local(self._model, self._folder)

    @property
    def is_outrun(self) -> bool:
        return self._steps > self.result.end.global_step

    def step(self, samples: Any) -> None:
        self._load()
        if self._accumulation.add(0) is None:
            return
        self._steps += 1
        if self.is_outrun or self.result.end.change_at is not None:  # so that any loop gets on
            self.global_step += 1
            self._progress += 1

    @property
    def status(self) -> Status:
        snapshot, end, _ = self.result
        return Status(
            round=snapshot.round,
            is_hub=False,
            members=(),
            epsilon=math.inf if end.epsilon is None else end.epsilon,
            has_budget=end.epsilon is None,
            progress=self._progress,
            global_step=self.global_step,
            seed=self._seed,
            place=self.place,
            shutdowns=0,
            restart=Restart(snapshot.position or NO_POSITION),
        )

    def team_status(self) -> TeamStatus:
        snapshot = self.result.snapshot
        stage = StageId.of(snapshot.schema.description).number
        figures = self._progress, snapshot.round
        return status_of(socket.gethostname(), *figures, [], stage=stage, has_ended=True)

    @property
    def common(self) -> np.ndarray:
        return np.concatenate(self.result.snapshot.fragments)

    def global_model(self) -> Any:
        return self._model.copy_with(self.common)

    def make_private(self, optimizer: Any, loader: Any, loss_reduction: Any) -> tuple[Any, Any]:
        """No step stays in the model, so none needs noise."""
        return optimizer, loader

    def note_position(self, position: str) -> None:
        """The stored one stays."""

    def record(self, figures: Mapping[bytes, float]) -> None:
        """The log has those of the real steps."""

    def shut_down(self, ends: bool) -> None:
        """Nothing is left to save."""

    def leave(self) -> None:
        if self.is_open:
            self.is_open = False
            self._model.close()
            SHUTDOWN.remove(self)

    def close(self) -> None:
        """Hooks may have changed the model without a step, say by pruning it once more."""
        if self.is_open and self.result.end.change_at is None:
            self._load()
        self.leave()
