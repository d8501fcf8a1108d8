"""Counts the trainings of a script.

Under `healmpi launch`, the count belongs to one start of the command. It lies in a file, since a
shell script or a trainer may make each training in another process. Otherwise it belongs to this
process, and to the arguments that name the peer and its team.
"""

import contextlib
import json
import multiprocessing
import os
import sys
import weakref
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.files.atomic import write_whole
from healmpi.peer.arguments import Arguments
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.training_history import UNKNOWN
from healmpi.peer.stages.call_sites import checked_number
from healmpi.settings import UsageError


class Count(NamedTuple):
    """Where a script is.

    - number: of its last stage
    - training: the id that all its stages share (protocol/training_history.py)
    - trainers: how many peers have ended the last one together; 0 if that is unknown
    - has_ended: the next training is the next stage
    - may_move_on: so is one of another model, since no team expects this peer back
    - first: the stage with which the present program has begun
    - program, process, attempt: its command, its process, and torchrun's count of its restarts
    """

    number: int = 0
    training: int = UNKNOWN
    trainers: int = 0
    has_ended: bool = False
    may_move_on: bool = False
    first: int = 0
    program: str = ""
    process: int = 0
    attempt: str = ""

    def next(self) -> Count:
        return self._replace(number=self.number + 1, has_ended=False, may_move_on=False)


_COUNTS: dict[str, Count] = {}
_MODELS = weakref.WeakValueDictionary[str, Any]()
"""By the names of Numbering: the count without a launcher, and the model of the last stage."""


def forget() -> None:
    """Count from 0 again, as a new process does."""
    _COUNTS.clear()


class Numbering:
    """The count of the script that has given these arguments to a Peer."""

    def __init__(self, given: Arguments, trial: int):
        self._trial = trial
        self._launch = given.launch
        self._file = None
        self._peer = repr((given.listen, given.join, given.key, given.checkpoint))
        if given.launch is not None:
            self._file = Path(f"{given.launch.report}.stage")
            self._peer = ""
        self._name = f"{self._peer}{trial}"

    @property
    def has_had_team(self) -> bool:
        """Whether the script has ended a stage of any trial with a team since it was started."""
        counts = self._read().items()
        return any(count.trainers for name, count in counts if name.startswith(self._peer))

    def begin(self, model: Any, number: int | None) -> Count:
        """The count of a training that begins. number: the argument `stage`. Raises UsageError."""
        spawner = multiprocessing.parent_process()
        present: dict[str, Any] = {
            "program": repr(sys.argv),
            "process": spawner.pid if spawner else os.getpid(),
            "attempt": os.environ.get("TORCHELASTIC_RESTART_COUNT", ""),
        }
        last = self._read().get(self._name)
        if last is None:
            count = Count(number or 0)
        elif number is not None:
            count = last.next()._replace(number=number)
        elif self._file and last.process != present["process"]:
            count = _in_new_process(last, last._replace(**present))
        else:
            count = self._after(last, model)
        if self._launch is not None and number is None:
            sites = Path(self._launch.memory).with_suffix(".stages")
            count = count._replace(number=checked_number(StageId(self._trial, count.number), sites))
        _MODELS[self._name] = model
        return count._replace(**present)

    def _after(self, last: Count, model: Any) -> Count:
        is_other_model = _MODELS.get(self._name) is not model
        if last.has_ended or (is_other_model and last.may_move_on):
            return last.next()
        if is_other_model and self._file:
            raise UsageError(
                f"an exception has broken off stage {last.number}, in which other peers may train "
                "on, and the script now trains another model. Let the exception end the script, so "
                f"that it is restarted, or give Peer stage={last.number} or stage={last.number + 1}"
            )
        return last

    def note(self, count: Count) -> None:
        if self._file is None:
            _COUNTS[self._name] = count
            return
        with contextlib.suppress(FileNotFoundError):  # the launcher has gone
            write_whole(self._file, json.dumps(self._read() | {self._name: count}).encode())

    def _read(self) -> dict[str, Count]:
        if self._file is None:
            return _COUNTS
        stored = json.loads(self._file.read_bytes()) if self._file.exists() else {}
        return {name: Count(*fields) for name, fields in stored.items()}


def _in_new_process(last: Count, present: Count) -> Count:
    """A program that has failed and comes again repeats its stages. Any other has further ones."""
    has_failed = not last.has_ended or last.attempt != present.attempt
    if has_failed and last.program == present.program:
        return Count(last.first, last.training, first=last.first)
    return last.next()._replace(first=last.number + 1)
