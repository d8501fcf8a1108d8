"""The record of a stage's end, which end.json has as a JSON object."""

import json
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.peer.protocol.messages import LARGEST
from healmpi.peer.protocol.snapshot import Snapshot

FORMAT = "healmpi stage 1"


class End(NamedTuple):
    """How a stage has ended.

    - progress, global_step: of its last model
    - plan: the step at which its loop would have ended at the latest; 0 if that is unknown
    - change_at: the step from which the training goes on with further tensors; None: it is over
    - is_common: no peer has trained on in this stage, so other machines may take the result
    - has_steps: if not, it has only given all peers one model
    - epsilon: what this machine had spent, if it is private
    - generators: their states on each rank, if the peer has kept the script's own
    - summary: what a trainer needs to look as it did then
    """

    progress: int
    global_step: int
    plan: int = 0
    change_at: int | None = None
    is_common: bool = True
    has_steps: bool = True
    epsilon: float | None = None
    generators: list[list[str]] = []  # noqa: RUF012
    summary: Any = None

    def as_json(self) -> str:
        return json.dumps({"format": FORMAT} | self._asdict())

    @staticmethod
    def from_json(text: str | bytes) -> End:
        """Read any text. Raises ValueError."""
        fields = parse_json(text)
        if type(fields) is not dict or fields.pop("format", None) != FORMAT:
            raise ValueError("it is no record of a stage that this healmpi reads")
        if fields.keys() != {*End._fields} or not _is_allowed(End(**fields)):
            raise ValueError("it has a value that is not allowed")
        return End(**fields)


class Result(NamedTuple):
    """What an ended stage leaves. is_final: a later stage has begun, so it is never opened again."""

    snapshot: Snapshot
    end: End
    is_final: bool


def _is_epsilon(value: Any) -> bool:
    is_count = type(value) is int and 0 <= value <= LARGEST
    return value is None or is_count or (type(value) is float and value >= 0)


def _is_allowed(end: End) -> bool:
    counts = end.progress, end.global_step, end.plan, 0 if end.change_at is None else end.change_at
    return (
        all(type(count) is int and 0 <= count <= LARGEST for count in counts)
        and type(end.is_common) is type(end.has_steps) is bool
        and _is_epsilon(end.epsilon)
        and type(end.generators) is list
        and all(type(states) is list for states in end.generators)
        and all(type(state) is str for states in end.generators for state in states)
    )
