"""Notices that a restarted script leaves out trainings, as after `if os.path.exists(output)`.

By its count alone, the next training would get the result of one that was left out. So a launched
peer stores where in the script each stage was begun.
"""

import contextlib
import hashlib
import inspect
import json
import linecache
import traceback
from pathlib import Path
from typing import NamedTuple

from healmpi.files.atomic import write_whole
from healmpi.files.nesting import parse_json
from healmpi.peer.protocol.description import StageId
from healmpi.settings import UsageError

SAMPLED_LETTERS = 2**16
MOST_BITS = 2048


class CallSite(NamedTuple):
    """Digests of the script's lines that have led to a Peer, and of each number and text there."""

    lines: str
    variables: list[str]


def checked_number(stage: StageId, file: Path) -> int:
    """The stage that these lines have begun before, or else the counted one. Raises UsageError."""
    present = _present_site()
    sites = _sites_in(file)
    alike = sorted(
        other
        for other, site in sites.items()
        if other.trial == stage.trial and other >= stage and site.lines == present.lines
    )
    if stage in sites and alike:
        stage = alike[0]
        shared = {other: {*sites[other].variables} & {*present.variables} for other in alike}
        if later := [other for other in alike if shared[other] > shared[stage]]:
            raise UsageError(
                f"this training was stage {later[0].number} before, but the script now begins it "
                f"in place of stage {stage.number}. Let it repeat the trainings that have ended: "
                "they make no step"
            )
    with contextlib.suppress(OSError):  # the folder of the checkpoints tells of a bad disk
        file.parent.mkdir(parents=True, exist_ok=True)
        write_whole(file, json.dumps([*(sites | {stage: present}).items()]).encode())
    return stage.number


def _sites_in(file: Path) -> dict[StageId, CallSite]:
    with contextlib.suppress(
        OSError, ValueError, TypeError, OverflowError
    ):  # then it shows nothing
        return {
            StageId(int(trial), int(number)): CallSite(lines, [*map(str, variables)])
            for (trial, number), (lines, variables) in parse_json(file.read_bytes())
        }
    return {}


def _present_site() -> CallSite:
    lines = []
    variables = []
    for frame, line in traceback.walk_stack(inspect.currentframe()):
        if frame.f_globals.get("__name__") == "__main__":
            lines.append((linecache.getlines(frame.f_code.co_filename), line))
            for name, value in frame.f_locals.items():
                if type(value) in (int, str):
                    variables.append(_digest((name, _abridged(value))))
    return CallSite(_digest(lines), variables)


def _abridged(value: int | str) -> int | str:
    """A text may be a whole corpus, and Python refuses to print a number of 4,300 digits."""
    if isinstance(value, str):
        return value[:: max(1, len(value) // SAMPLED_LETTERS)]
    return value if value.bit_length() <= MOST_BITS else hash(value)


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]
