"""The folder of checkpoints, from which a team restarts after all have died (docs/formats.md).

    team-00000041.npz   the checkpoint before the newest
    team-00000042.npz   the newest; the number counts the saves in this folder
    local.bin           the layers in `model.local` (local_file.py)
    revoked-TEAM.txt    the revoked members (revocations.py)
    team.lock           locked by the process that saves
    given-up/           a folder like this one for each model that was dropped for another team's

A checkpoint gets its name only when it is whole and on the disk, and never changes after that. So
readers need no lock. Hubs use this module, so it imports no torch.
"""

import contextlib
import errno
import logging
import re
import secrets
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from healmpi.files import atomic
from healmpi.files.locks import Taken
from healmpi.peer.checkpoint.file_format import (
    VERSION,
    Damaged,
    LaterVersion,
    read_head,
    read_snapshot,
    remove_snapshot,
    write_snapshot,
)
from healmpi.peer.checkpoint.lock import LEASE_S, take_lock
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import DORMANT, DORMANT_AFTER_S, UNKNOWN
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

NAME = re.compile(r"team-([0-9]{8,})\.npz")
TEMPORARY_NAME = re.compile(r"team-[0-9a-f]{16}\.tmp")
LOCK_NAME = "team.lock"
LOCAL_NAME = "local.bin"
END = "end.json"
GIVEN_UP = "given-up"


class Folder:
    """The checkpoint folder of one peer or hub, created and locked until `close`.

    - path: the folder; it is made absolute, since the training loop may change directory
    - argument: the name of the user's argument that gave the path, for error messages
    - key: the fingerprint of the team's secret key, which is stored in each checkpoint
    - lease_s: the longest wait for a lock that another machine holds

    Raises UsageError if the folder is in use or cannot be written.
    """

    def __init__(
        self, path: Path, argument: str = "checkpoint", key: str = "", lease_s: float = LEASE_S
    ):
        self.key = key
        self.path = path.absolute()
        self._argument = argument
        self._last_saved: object = None  # the stamp of that file
        try:
            with contextlib.ExitStack() as undo:
                _make_folder(self.path)
                self._lock = take_lock(self.path / LOCK_NAME, lease_s)
                undo.callback(self._lock.close)
                self._temporary().touch()  # shows that the folder is writable
                self._remove_temporaries()
                undo.pop_all()
        except Taken:
            why = "another peer or hub is using this folder; give each its own"
            raise UsageError(argument, str(path), why) from None
        except OSError as error:
            why = f"expected a folder that can be written ({error.strerror})"
            raise UsageError(argument, str(path), why) from None

    def load(self) -> Snapshot | None:
        """The newest checkpoint that opens; None if there is no file yet. Raises UsageError."""
        saved = _newest(self.path, self._argument, read_snapshot)
        return None if saved is None else self.as_start(saved)

    def as_start(self, saved: Snapshot) -> Snapshot:
        """A checkpoint of this or another folder, with what tells whether it may be forgotten."""
        assert saved.folder is not None
        if _is_dormant(saved.folder):
            saved = saved._replace(training=saved.training._replace(source=DORMANT))
        return saved.under_key(self.key)

    def save(self, snapshot: Snapshot) -> None:
        """Add a checkpoint, and keep the last good one beside it. Raises OSError.

        Any thread may call this, one at a time. The arrays must not change until it returns.
        """
        self._check_open()
        older = checkpoints_in(self.path)
        path = next_checkpoint_in(self.path)
        self._write(snapshot, path)
        self._keep_last_good(older)
        self._last_saved = _stamp_of(path)

    def save_local(self, data: bytes) -> None:
        """Replace the file of the local layers. Raises OSError."""
        with self._replacing(self.path / LOCAL_NAME) as file:
            file.write(data)

    def new_place(self, given_up: Snapshot) -> Path:
        """A new path under given-up/, in which `set_aside` can save this checkpoint."""
        return self.path / GIVEN_UP / f"{given_up.progress}-steps-{secrets.token_hex(4)}"

    def set_aside(self, given_up: Snapshot, place: Path) -> None:
        """Save a model that is dropped for another team's. It is never deleted. Raises OSError."""
        _make_folder(place)
        if (self.path / LOCAL_NAME).exists():
            atomic.write_whole(place / LOCAL_NAME, (self.path / LOCAL_NAME).read_bytes())
        self._write(given_up, place / _name_of(1))

    def _write(self, snapshot: Snapshot, path: Path) -> None:
        with self._replacing(path) as file:
            write_snapshot(file, snapshot._replace(key=snapshot.key or self.key))

    @contextlib.contextmanager
    def _replacing(self, path: Path) -> Iterator[BinaryIO]:
        with atomic.replacing(path, self._temporary()) as temporary:
            with atomic.synced_file(temporary) as file:
                yield file
            self._check_open()
        sync_folder(path.parent)

    def close(self) -> None:
        """Let others use the folder. A save that is still writing fails."""
        self._lock.close()

    def _check_open(self) -> None:
        if not self._lock.is_open:
            raise OSError(errno.EBADF, "the folder of checkpoints is closed", str(self.path))

    def _temporary(self) -> Path:
        # Without locks two processes may save here, and they must not write the same file.
        return self.path / f"team-{secrets.token_hex(8)}.tmp"

    def _remove_temporaries(self) -> None:
        for path in self.path.iterdir():
            if TEMPORARY_NAME.fullmatch(path.name) and path.is_file():
                path.unlink(missing_ok=True)

    def _keep_last_good(self, newest_first: list[Path]) -> None:
        has_good = False
        for path in newest_first:
            # The new checkpoint is safe by now. What cannot be judged or removed stays.
            with contextlib.suppress(OSError, LaterVersion):
                if not has_good and self._is_good(path):
                    has_good = True
                else:
                    remove_snapshot(path)

    def _is_good(self, path: Path) -> bool:
        """Whether a checkpoint is undamaged. The one saved last is read only if it has changed."""
        if _stamp_of(path) == self._last_saved:
            return True
        try:
            read_snapshot(path, keeps_values=False)
        except Damaged:
            return False
        return True


def _is_dormant(folder: Path) -> bool:
    with contextlib.suppress(OSError, IndexError):  # its member is saving
        idle_s = time.time() - checkpoints_in(folder)[0].stat().st_mtime
        return idle_s > DORMANT_AFTER_S or (folder / END).exists()
    return False


def _stamp_of(path: Path) -> object:
    """The metadata of a file that show whether it has been written to."""
    status = path.stat()
    return path.name, status.st_size, status.st_mtime_ns


def read_latest(path: Path, argument: str) -> Snapshot:
    """The newest checkpoint in a folder that opens, also while a member saves. Raises UsageError."""
    snapshot = _newest(path, argument, read_snapshot)
    if snapshot is None:
        why = "expected a folder with the checkpoint of a team; this one has none"
        raise UsageError(argument, str(path), why)
    return snapshot


def read_latest_head(path: Path, argument: str) -> Snapshot | None:
    """The metadata of the newest checkpoint; None if there is no file. Raises UsageError."""
    return _newest(path, argument, read_head)


def only_training(heads: dict[Path, Snapshot]) -> int:
    """The id that the folders beside an empty one have in common. Raises UsageError."""
    folders = {head.training.id: path for path, head in heads.items()}
    if len(folders) > 1:
        raise UsageError(
            f"this peer's checkpoint folder is new, and those beside it have several trainings, as "
            f"in {' and '.join(map(str, folders.values()))}. Move away those that it shall not continue"
        )
    return next(iter(folders), UNKNOWN)


def _newest(folder: Path, argument: str, read: Callable[[Path], Snapshot]) -> Snapshot | None:
    try:
        # This repeats only if a member has saved twice between the listing and the reading.
        while paths := checkpoints_in(folder):
            try:
                return _first_that_opens(paths, argument, read)._replace(folder=folder)
            except OSError:
                if checkpoints_in(folder) == paths:
                    raise
    except OSError as error:
        raise UsageError(argument, str(folder), f"it cannot be read ({error})") from None
    except MemoryError:
        raise UsageError(argument, str(folder), "its checkpoint does not fit into memory") from None
    return None


def _first_that_opens(
    paths: list[Path], argument: str, read: Callable[[Path], Snapshot]
) -> Snapshot:
    folder = str(paths[0].parent)
    faults = []
    for path in paths:
        try:
            snapshot = read(path)
        except Damaged as damage:
            faults.append(f"{path.name} is damaged ({damage})")
        except LaterVersion as version:
            why = f"{path.name} has format {version}, and this healmpi reads format {VERSION}"
            raise UsageError(argument, folder, f"{why}; install a later healmpi") from None
        else:
            if faults:
                text = "in %s, %s; using the earlier %s, with %d steps"
                LOG.warning(text, folder, ", ".join(faults), path.name, snapshot.progress)
            return snapshot
    why = f"none of its checkpoints opens: {', '.join(faults)}"
    raise UsageError(argument, folder, f"{why}; restore a copy, or name another folder")


def checkpoints_in(folder: Path) -> list[Path]:
    """The checkpoint files in a folder, the newest first."""
    paths = [path for path in folder.iterdir() if NAME.fullmatch(path.name)]
    return sorted(paths, key=_number_of, reverse=True)


def next_checkpoint_in(folder: Path) -> Path:
    """The path that the newest checkpoint gets."""
    return folder / _name_of(1 + max(map(_number_of, checkpoints_in(folder)), default=0))


def _name_of(number: int) -> str:
    return f"team-{number:08d}.npz"


def _number_of(path: Path) -> int:
    return int(path.stem.removeprefix("team-"))


def _make_folder(path: Path) -> None:
    missing = [folder for folder in (path, *path.parents) if not folder.exists()]
    path.mkdir(parents=True, exist_ok=True)
    for folder in missing:
        sync_folder(folder.parent)


def sync_folder(path: Path) -> None:
    try:
        atomic.sync_folder(path)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # some file systems sync only files
            raise
