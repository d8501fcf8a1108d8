"""What `--trace` and `--trace-cycles` ask for, and whether it is possible."""

import os
import re
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError


@dataclass(frozen=True, slots=True)
class Request:
    """The file of a trace, and its first and last cycle."""

    path: Path
    first: int = -sys.maxsize
    last: int = sys.maxsize

    def check_cycles(self, first: int, last: int) -> None:
        """Raise UsageError unless one of the cycles of a run is traced."""
        if self.first > last or self.last < first:
            asked = self.first if self.first > last else self.last
            allowed = f"expected some of the cycles of this run, which are {first} to {last}"
            raise UsageError("--trace-cycles", asked, allowed)

    def check_place(self, out: Path, force: bool, resume: bool) -> None:
        """Raise UsageError if the file cannot be written. out: the results file."""
        try:
            why = self._clash(out) or self._obstacle(force or (resume and self._continues(out)))
        except OSError as error:
            why = f"it cannot be written ({error.strerror or error})"
        if why:
            raise UsageError("--trace", str(self.path), why)

    def _clash(self, out: Path) -> str:
        from healmpi.results.folder import PartsFolder  # not all commands need h5py

        path, folder, pieces = Path(os.path.realpath(self.path)), PartsFolder(out), pieces_of(out)
        stop = out.with_name(f"{out.name}.stop")
        for used in (out, stop, folder.path, folder.journals, folder.ledger, pieces):
            if path.is_relative_to(os.path.realpath(used)):
                return f"the run itself needs {used}; expected another name"
        if pieces.exists() and not pieces.is_dir():
            return f"{pieces} is not a folder; the run needs this name for the pieces of the trace"
        return ""

    def _obstacle(self, may_replace: bool) -> str:
        path = self.path
        if not path.parent.is_dir():
            return f"its folder {path.parent} does not exist"
        if path.is_symlink() or (path.exists() and not path.is_file()):
            return "expected a regular file, not a folder, link or device"
        if path.exists() and not may_replace:
            return "the file exists already; --force replaces it"
        # The name is at least as long as that of the temporary file of `write_whole`.
        tempfile.NamedTemporaryFile(prefix=path.name, dir=path.parent).close()
        return ""

    def _continues(self, out: Path) -> bool:
        """Whether the file is the trace of this run up to where it has stopped."""
        note = name_of_stopped(out)
        return note.exists() and note.read_bytes() == os.fsencode(self.path.resolve())


def request_of(file: str | None, cycles: str | None) -> Request | None:
    """Read the two options. Raises UsageError."""
    if file is None:
        if cycles is not None:
            raise UsageError("--trace-cycles", cycles, "it needs --trace FILE")
        return None
    path = path_of(file)
    if cycles is None:
        return Request(path)
    found = re.fullmatch(r"(-?[0-9]{1,18})(-(-?[0-9]{1,18})?)?", cycles)
    if found:
        first = int(found[1])
        last = int(found[3]) if found[3] else sys.maxsize if found[2] else first
        if first <= last:
            return Request(path, first, last)
    allowed = "expected a cycle, or an ascending range such as 10-12 or 10-"
    raise UsageError("--trace-cycles", cycles, allowed)


def pieces_of(out: Path) -> Path:
    """The folder for the pieces of a trace. It is next to the results, which all ranks can reach."""
    return out.with_name(f"{out.name}.trace-parts")


def name_of_stopped(out: Path) -> Path:
    """The file that names the trace which a stopped run has written, and may write again."""
    return pieces_of(out) / "written"
