"""Where a private peer keeps its spent budget unless `spent` names a file."""

import contextlib
from pathlib import Path

from healmpi.files.locks import ProcessLock, Taken
from healmpi.peer.checkpoint.folder import LOCK_NAME
from healmpi.peer.privacy.budget import has_uses
from healmpi.peer.stages.store import Store
from healmpi.settings import UsageError

NAME = "spent.json"


def default_file(store: Store, is_rank: bool) -> Path:
    """One file for all stages and trials, since they learn from the same data. Raises UsageError.

    A peer that returns under another address has a new folder, and looks like one with other data.
    So it begins a budget only if all peers beside it that have spent some are running. The ranks
    of mpirun keep their addresses.
    """
    top = store.top()
    path = top.first / NAME
    if not (is_rank or path.exists()):
        for other in top.firsts_beside:
            if has_uses(other / NAME) and not _is_running(other):
                raise UsageError(
                    f"{other / NAME} has the privacy budget of a peer that does not run. If that "
                    f"had this peer's data, move the file to {path}. If not, start that peer "
                    "first, or give this one its own `spent` or a `checkpoint` in another place"
                )
    with contextlib.suppress(OSError):  # Budget says that it cannot write
        top.first.mkdir(parents=True, exist_ok=True)
    return path


def _is_running(folder: Path) -> bool:
    return any(map(_is_held, folder.rglob(LOCK_NAME)))


def _is_held(path: Path) -> bool:
    try:
        with contextlib.closing(ProcessLock(path)) as lock:
            return not lock.acquire()
    except Taken:
        return True
    except OSError:
        return False
