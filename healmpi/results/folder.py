"""The folder OUT.h5.parts, which holds all data of a run until it ends.

    rank-00000.h5           the part of a rank (writer.py)
    state-12-rank-00000     its state after 12 cycles (engine/checkpoints/checkpoint.py)
    checkpoint.json         lists the valid states
    converted/              these files for another number of ranks, until they replace the others
    tracked-RUN_ID          the values that were sent to trackers (runs/trackers.py)
    lock                    locked with flock by the running process; contains its pid and host

OUT.h5.journal contains the events that nodes received in a real-time run
(clocks/realtime/journal.py), and OUT.h5.ledger the ledger (ledger/folder.py). Both are kept after
the run.

Other modules get these names from here. On file systems without locks, which are common on
clusters, runs are not protected from each other.

A link, pipe or folder in place of a part, state, index or lock is not read, written or followed.
Only the analysis, which writes nothing here, follows links to parts.
"""

import contextlib
import os
import re
import shlex
import shutil
import socket
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import IO, NamedTuple

from healmpi.files import locks
from healmpi.results.parts import OWN_FILE, is_locked, part_files
from healmpi.results.schema import PART_FILES
from healmpi.settings import UsageError

LONGEST_WAIT_S = 60.0
"""Longest wait for another run to create or delete its folder. That takes milliseconds."""

PROBE_WAIT_S = 0.15
"""Wait for the lock of a run, whose holder may only be checking whether a run is active."""

_SUFFIX = ".parts"
_CONVERTED = "converted"
_STATE = re.compile(r"state-(\d+)-rank-(\d+)")


class State(NamedTuple):
    """The saved state of a rank.

    - step: number of cycles since the start of the run, warm-up included
    """

    step: int
    rank: int
    path: Path


class PartsFolder:
    """The folder with the parts of a run, and the names of all files in it.

    Creating this object does not access the file system.
    """

    def __init__(self, out: Path):
        self.out = out
        self.path = out.parent / f"{out.name}{_SUFFIX}"
        self.index = self.path / "checkpoint.json"
        self.lock = self.path / "lock"
        self.journals = out.parent / f"{out.name}.journal"
        self.ledger = out.parent / f"{out.name}.ledger"

    @staticmethod
    def owner(folder: Path) -> Path | None:
        """The results file that a parts folder belongs to.

        None if the folder's name is not that of a parts folder.
        """
        return (
            folder.with_name(folder.name.removesuffix(_SUFFIX))
            if folder.name.endswith(_SUFFIX) and folder.name != _SUFFIX
            else None
        )

    @property
    def temporary(self) -> Path:
        """The temporary file that is renamed to OUT.

        It is next to OUT, so it is on the same file system.
        """
        return self.out.with_name(f"{self.out.name}.merging-{os.getpid()}")

    @property
    def converted(self) -> PartsFolder:
        """The place of the files that are to replace these, see runs/conversion.py."""
        return PartsFolder(self.path / _CONVERTED / "run")

    def part(self, rank: int) -> Path:
        """The part file of a rank."""
        return self.path / f"rank-{rank:05d}.h5"

    def tracked(self, run_id: str) -> Path:
        """The file with the values that a run has sent to its trackers."""
        return self.path / f"tracked-{run_id}"

    def journal(self, rank: int) -> Path:
        """The journal of a rank."""
        return self.journals / f"rank-{rank:05d}"

    def journals_there(self) -> list[Path]:
        """The journals of all ranks. Raises OSError."""
        return sorted(self.journals.glob("rank-*"))

    def parts(self) -> list[Path]:
        """The existing part files, by rank. Raises OSError."""
        return part_files(self.path)

    def state(self, step: int, rank: int) -> Path:
        """The state file of a rank after `step` cycles, warm-up included."""
        return self.path / f"state-{step}-rank-{rank:05d}"

    def states(self) -> list[State]:
        """The existing state files, by step and rank. Raises OSError."""
        found = self.path.iterdir() if self.path.is_dir() else ()
        named = [(_STATE.fullmatch(path.name), path) for path in found]
        return sorted(State(int(name[1]), int(name[2]), path) for name, path in named if name)

    def leftovers(self) -> list[Path]:
        """Everything in the folder except the lock, whoever created it. Raises OSError."""
        return (
            sorted(path for path in self.path.iterdir() if path != self.lock)
            if self.path.is_dir()
            else []
        )

    def has_begun(self) -> bool:
        """Whether a run has left a results file or this folder. Raises OSError."""
        return self.out.exists() or self.path.exists()

    @property
    def merge_command(self) -> str:
        """The shell command that makes the results file from the parts."""
        return shlex.join(["healmpi", "merge", str(self.out)])

    def left_behind(self) -> str:
        """Describe the files that a run leaves behind if a signal ends it now."""
        if not self.path.exists():
            return "nothing was written"
        where = f"the data written so far are in {self.path}"
        then = "--resume continues the run" if self.index.exists() else "no checkpoint was saved"
        return f"{where}; `{self.merge_command}` makes a file from them; {then}"

    def prepare(self, discard: bool) -> None:
        """Create the folder. Only one rank calls this.

        - discard: delete the files of an earlier run

        Raises UsageError.
        """
        self.refuse_running()
        with refusing(self.out):
            if discard:
                self.remove()
            self.path.mkdir(exist_ok=True)
            for journal in self.journals_there():
                _delete(journal)

    def remove(self) -> None:
        """Delete all files of a run, and the folder if it is then empty. Raises OSError.

        Anything with the name of such a file is deleted, folders included. Symbolic links are
        deleted but not followed, even if the folder itself is a link.
        """
        if self.path.is_symlink():
            self.path.unlink()
            return
        # Delete the list of states first, so that no run can resume from a partly deleted folder.
        ours = (
            _CONVERTED,
            "checkpoint.json*",
            "state-*-rank-*",
            "tracked-*",
            PART_FILES,
            f"{PART_FILES}.new",
            self.lock.name,
        )
        for path in [path for pattern in ours for path in self.path.glob(pattern)]:
            _delete(path)
        # Keep other files that someone has put into the folder.
        with contextlib.suppress(OSError):
            self.path.rmdir()

    def drop_converted(self) -> None:
        """Delete the converted files, if there are any. Raises OSError."""
        _delete(self.path / _CONVERTED)

    def adopt_converted(self) -> None:
        """Replace parts, states and journals by the converted ones, if these are complete.

        If this is interrupted, the next call continues it: as long as the old index exists, no new
        file has been moved. Raises OSError.
        """
        new = self.converted
        if not new.index.is_file() or new.out.parent.is_symlink() or new.path.is_symlink():
            return
        if os.path.lexists(self.index):
            for path in (*self._of_ranks(), *self.journals_there(), self.index):
                _delete(path)
        for path in new.journals_there():
            os.replace(path, self.journals / path.name)
        for path in (*new._of_ranks(), new.index):
            os.replace(path, self.path / path.name)
        self.drop_converted()

    def _of_ranks(self) -> list[Path]:
        return [*self.parts(), *(state.path for state in self.states())]

    # Locks.

    def alone(self) -> contextlib.AbstractContextManager[None]:
        """Context manager: keep other runs from creating or deleting the folder of OUT."""
        return alone_in(self.out.parent, self.out)

    def is_running(self) -> bool:
        """Whether a run is writing to the folder. On file systems without locks: False."""
        return is_locked(self.lock)

    def refuse_running(self) -> None:
        """Raise UsageError if a run is writing to the folder."""
        # OSError: there is no lock file, so no run is writing.
        with contextlib.suppress(OSError), self._open_lock(os.O_RDONLY) as lock:
            if not locks.acquire(lock.fileno(), locks.Kind.SHARED):
                raise self._in_use(lock)

    def hold(self, force: bool = False) -> IO[str]:
        """Lock the folder until the returned file is closed or this process ends.

        - force: if the lock file is a link, a folder or a special file, delete it first

        Raises UsageError if another run holds the lock, or if the lock file cannot be written.
        """
        with refusing(self.out), contextlib.ExitStack() as undo:
            if self.path.is_symlink():
                raise refusal(self.out, f"{self.path} is a symbolic link, but must be a folder")
            if force and os.path.lexists(self.lock) and not _is_own_file(self.lock.lstat()):
                _delete(self.lock)
            lock = undo.enter_context(self._open_lock(os.O_RDWR | os.O_CREAT))
            if not locks.acquire(lock.fileno(), wait_s=PROBE_WAIT_S):
                raise self._in_use(lock)
            lock.truncate(0)
            lock.write(f"pid {os.getpid()} on {socket.gethostname()}")
            lock.flush()
            undo.pop_all()
            return lock

    def _open_lock(self, flags: int) -> IO[str]:
        """Open the lock file. Raises OSError if it does not exist or is not a regular file."""
        number = os.open(self.lock, flags | OWN_FILE, 0o666)
        if not _is_own_file(os.fstat(number)):
            os.close(number)
            raise OSError(f"{self.lock} is not a regular file, or has several hard links")
        return os.fdopen(number, "r+" if flags & os.O_RDWR else "r")

    def _in_use(self, lock: IO[str]) -> UsageError:
        return UsageError("OUT.h5", str(self.out), f"a run is writing there ({lock.read()})")


@contextlib.contextmanager
def alone_in(folder: Path, out: Path) -> Iterator[None]:
    """Context manager: hold the lock on a folder, for a short change in it.

    Raises UsageError about OUT if another process holds it for longer than LONGEST_WAIT_S.
    """
    with contextlib.ExitStack() as undo:
        with contextlib.suppress(OSError):  # a folder that cannot be read is not locked
            place = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            undo.callback(os.close, place)
            if not locks.acquire(place, wait_s=LONGEST_WAIT_S):
                raise refusal(out, f"{folder} is locked by another process")
        yield


def _is_own_file(found: os.stat_result) -> bool:
    """Whether the file is a regular file without further hard links."""
    return stat.S_ISREG(found.st_mode) and found.st_nlink <= 1


def _delete(path: Path) -> None:
    """Delete a file, link or folder. Raises OSError."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def refusal(out: Path, why: str) -> UsageError:
    """The error for an OUT that cannot be used."""
    return UsageError("-o", str(out), why)


@contextlib.contextmanager
def refusing(out: Path) -> Iterator[None]:
    """Context manager: turn an OSError into a UsageError about OUT."""
    try:
        yield
    except OSError as error:
        raise refusal(out, f"it cannot be written ({error.strerror or error})") from None
