"""Checks whether files are undamaged: the lines that `healmpi verify` prints."""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import h5py

from healmpi.results import integrity, peer_log
from healmpi.results.folder import PartsFolder
from healmpi.results.parts import check_part
from healmpi.results.reader import open_results, schema_of
from healmpi.results.schema import PART_FILES, PART_SCHEMA, ResultsError


class Finding(NamedTuple):
    """The result for a file.

    - good: whether it is undamaged
    - line: a sentence that begins with the file's name
    """

    good: bool
    line: str


def look(path: Path) -> Iterator[Finding]:
    """Check a file, or each part in a folder OUT.h5.parts.

    Raises FileNotFoundError if there is no file or no part.
    """
    if not path.is_dir():
        if not path.exists():
            raise FileNotFoundError(f"{path} does not exist")
        yield _finding(path)
        return
    owner = PartsFolder.owner(path)
    parts = PartsFolder(owner).parts() if owner is not None else []
    if not parts:
        raise FileNotFoundError(f"{path} is a folder that contains no parts of a run")
    for part in parts:
        found = _finding(part)
        if not found.good and not part.exists() and owner is not None and owner.exists():
            found = Finding(
                True, f"{part}: the run has ended, and {owner} was created from its parts"
            )
        yield found


def _finding(path: Path) -> Finding:
    try:
        return Finding(True, f"{path}: {check_part(path) if is_part(path) else _whole(path)}")
    except ResultsError as error:
        return Finding(False, str(error))


def is_part(path: Path) -> bool:
    """Whether a file is the part of a rank, based on its path or its attributes."""
    if path.match(PART_FILES) and PartsFolder.owner(path.absolute().parent) is not None:
        return True
    try:
        return schema_of(path) == PART_SCHEMA
    except (ResultsError, *integrity.FAULTS):
        return False


def _whole(path: Path) -> str:
    if peer_log.is_peer_log(path):
        log = peer_log.read(path)
        return f"good (log of a peer; rounds: {len(log.rounds)}, figures: {len(log.figures)})"
    with open_results(path) as file:
        if not integrity.is_sealed(file):
            return (
                "has no digests, since it was written with schema 1.4 or earlier; its "
                "structure is correct"
            )
        tables = sum(isinstance(one, h5py.Dataset) for _, one in integrity.objects(file))
        return (
            f"good ({tables} tables, {path.stat().st_size} bytes, schema "
            f"{file.attrs['schema_version']})"
        )
