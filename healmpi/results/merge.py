"""Merges the parts of all ranks into one results file.

The file of a killed run contains the cycles that all readable parts have. Nodes of a missing or
unreadable part are marked as not alive, and their data are NaN or 0. The file is written under a
temporary name next to OUT and then renamed, so an incomplete OUT never exists. Merging the same
parts again gives the same file.
"""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from healmpi.config.identity import Identity
from healmpi.files.atomic import replacing
from healmpi.results import merged_file
from healmpi.results.folder import PartsFolder
from healmpi.results.info import identity_of
from healmpi.results.integrity import FAULTS, first_line
from healmpi.results.parts import FINISHED, Part, collect, open_part, read_parts
from healmpi.results.schema import PART_FILES, ResultsError


def merge(
    out: Path,
    *,
    remove_parts: bool,
    force: bool = False,
    note: Callable[[str], None] = lambda text: None,
    known: Part | None = None,
) -> Path:
    """Create OUT from its parts. Returns OUT.

    - remove_parts: delete the parts if OUT contains all their data, that is, if every rank has
      finished and no part is damaged
    - force: replace an existing OUT
    - note: is called with a sentence for each damaged part
    - known: a part that need not be read, see PartWriter.as_written

    Raises ResultsError if there are no parts, if OUT exists, if the parts do not belong together,
    or if OUT cannot be written. The parts are then kept.
    """
    folder = PartsFolder(out)
    try:
        if not folder.is_running():
            folder.adopt_converted()
        found = folder.parts()
    except OSError as error:
        raise ResultsError(f"{folder.path} cannot be read ({error.strerror})") from None
    if not found:
        owner = PartsFolder.owner(out)
        hint = f"; pass {owner} instead" if owner is not None else ""
        raise ResultsError(f"there are no parts of {out}: no {PART_FILES} in {folder.path}{hint}")
    if out.exists() and not force:
        raise ResultsError(
            f"{out} exists already; the parts are kept, and --force replaces the file"
        )
    try:
        run = collect(folder.path, known)
        with contextlib.closing(run.file):
            wrong = [*run.damage.values(), *run.nobodys]
            for path, what in wrong:
                note(f"{path} {what}")
            with replacing(out, folder.temporary) as temporary:
                merged_file.write(temporary, run)
    except FAULTS as error:
        why = getattr(error, "strerror", None) or first_line(error)
        raise ResultsError(
            f"{out} cannot be created from its parts ({why}); the parts are kept"
        ) from error
    if remove_parts and not wrong and (run.states == FINISHED).all():
        folder.remove()
    return out


@dataclass(frozen=True, slots=True)
class PartsState:
    """The state of the parts of a run.

    - identity: identifies the run
    - finished: whether all ranks have finished and their parts are undamaged
    - ended: whether all parts that still exist are complete; some may have been removed
    - schema: their schema version
    - examined: the readable parts
    """

    identity: Identity
    finished: bool
    ended: bool
    schema: str
    examined: Mapping[Path, Part] = field(default_factory=dict, compare=False)


def state_of_parts(out: Path, only_first: bool = False) -> PartsState | None:
    """The state of the parts of OUT; None if there are no readable ones. Raises OSError.

    - only_first: if the part of rank 0 is readable, answer as if it were the only one left
    """
    folder = PartsFolder(out)
    parts, errors = read_parts([folder.part(0)] if only_first and folder.part(0).exists() else [])
    if not parts:
        parts, errors = read_parts(folder.parts())
    if not parts:
        return None
    ended = not errors and all(part.finished for part in parts)
    whole = ended and len(parts) == int(parts[0].attrs["ranks"])
    with open_part(parts[0].path) as file:
        identity = identity_of(file)
    examined = {part.path: part for part in parts}
    return PartsState(identity, whole, ended, parts[0].attrs["schema_version"], examined)
