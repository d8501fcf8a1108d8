"""Reads what lies at an output path. Nothing is changed, and a damaged file is no error yet."""

import contextlib
import fnmatch
import os
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.config import continuation
from healmpi.config.configuration import Config
from healmpi.config.identity import Identity
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.checkpoints.checkpoint import Index, Unusable
from healmpi.results import info
from healmpi.results.folder import PartsFolder
from healmpi.results.merge import PartsState, state_of_parts
from healmpi.results.parts import open_part, plain_attributes
from healmpi.results.schema import ResultsError


class Results(NamedTuple):
    """A readable results file. complete: False if it was merged from an unfinished run."""

    complete: bool
    identity: Identity


@dataclass(frozen=True, slots=True)
class Contents:
    """What lies at an output path. None: there is no such thing that can be read.

    - running: a live run holds the lock; its parts are not read
    - results, parts, index: the results file, the parts, and the index of their checkpoint
      (of the parts only the first is read, see `with_all_parts`)
    - unreadable: why an existing results file cannot be read
    - unusable: why an existing checkpoint, or the folder of the parts, cannot be read
    """

    running: bool
    results: Results | None = None
    parts: PartsState | None = None
    index: Index | None = None
    unreadable: str = ""
    unusable: Unusable | OSError | None = None

    @property
    def last_run(self) -> Identity | None:
        """The identity of the last run that has written here."""
        last = self.parts or (self.index if self.running else None) or self.results
        return last and last.identity

    def kept_defaults(self, config: Config) -> dict[str, Any]:
        """The earlier defaults with which this configuration is that of the last run."""
        stored = self.last_run
        return {} if stored is None else continuation.kept_defaults(config, stored)

    def difference(self, config: Config) -> str:
        """How the run of the results file differs from this one; '' if it does not."""
        assert self.results is not None
        return config.identity().difference(self.results.identity)

    def is_done(self, config: Config) -> bool:
        """Whether the complete results of this run are there."""
        return self.results is not None and self.results.complete and not self.difference(config)


def read(folder: PartsFolder, verify: bool) -> Contents:
    """Read the results file, the parts and the index. verify: check the digests of the results."""
    found = read_results(folder, verify)
    try:
        if not found.running:
            found = replace(found, parts=state_of_parts(folder.out, only_first=True))
        return replace(found, index=checkpoint.find(folder, found.parts))
    except (Unusable, OSError) as error:
        return replace(found, unusable=error)


def with_all_parts(found: Contents, folder: PartsFolder, mine: Identity) -> Contents:
    """Read the other parts if the first says that this very run has ended. Raises OSError."""
    parts = found.parts
    if parts is None or parts.finished or not parts.ended or mine.difference(parts.identity):
        return found
    return replace(found, parts=state_of_parts(folder.out))


def read_results(folder: PartsFolder, verify: bool) -> Contents:
    """Like `read`, but only the results file."""
    found = Contents(folder.is_running())
    if not os.path.exists(folder.out):
        return found
    try:
        return replace(found, results=Results(*info.identity(folder.out, verify=verify)))
    except ResultsError as error:
        return replace(found, unreadable=str(error))


def runs_in(folder: Path, pattern: str) -> dict[str, Identity]:
    """The finished and stopped runs in a folder, by their names without .h5, if these match."""
    files = {PartsFolder.owner(path) or path for path in folder.glob("*.h5*")}
    names = sorted(path.stem for path in files if path.suffix == ".h5")
    found = {
        name: read(PartsFolder(folder / f"{name}.h5"), verify=False).last_run
        for name in fnmatch.filter(names, pattern)
    }
    return {name: identity for name, identity in found.items() if identity is not None}


def provenance(found: Contents, folder: PartsFolder) -> dict[str, Any]:
    """The attributes of /provenance of the last run; none if nothing can be read."""
    with contextlib.suppress(ResultsError):
        if found.parts is not None:
            with open_part(next(iter(found.parts.examined))) as file:
                return plain_attributes(file["provenance"])
        if found.results is not None:
            with info.open_run(folder.out, False) as file:
                return dict(file["provenance"].attrs)
    return {}


def stamp(folder: PartsFolder) -> list[object]:
    """A value that changes whenever `read` would find something else. Opens only the lock."""
    found: list[object] = [folder.is_running()]
    paths = [folder.out, folder.index, folder.part(0)]
    with contextlib.suppress(OSError):
        paths += [] if folder.part(0).exists() else folder.leftovers()
    for path in paths:
        with contextlib.suppress(OSError):
            one = path.lstat()
            found.append((path.name, one.st_ino, one.st_size, one.st_mtime_ns, one.st_ctime_ns))
    return found
