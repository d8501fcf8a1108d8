"""Keeps the sites on one disk out of each other's files, since all run one script with one path.

The first that comes to a folder locks it until its process ends. Each other site writes in a folder
of its own inside, `_peers/NAME`. A push to the Hugging Face Hub leaves out names that begin so.
"""

import contextlib
import itertools
import re
from collections.abc import Iterator
from pathlib import Path

from healmpi.files.locks import ProcessLock, Taken

PEERS = "_peers"

LONGEST_SAVE_S = 3600
"""The wait for another site that is saving the model. Its lock also ends if it dies."""


def own_folder(folder: str, site: str, is_restart: bool) -> str:
    """Where a site keeps the checkpoints that its script wants in `folder`.

    - is_restart: the training has begun earlier. A site that has had its own folder then stays there
    """
    has_own = is_restart and _inner(folder, site).is_dir()
    if not has_own and _claim(Path(folder), "checkpoints.lock"):
        return folder
    return _claimed_inner(folder, site, "checkpoints.lock")


@contextlib.contextmanager
def saving_model(folder: str, site: str) -> Iterator[str]:
    """Where a site saves its model. Sites take turns, so `folder` has a whole one afterwards."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError, Taken):  # the save itself then tells of the disk
            turn = stack.enter_context(contextlib.closing(_lock_in(Path(folder), "turn.lock")))
            turn.acquire(LONGEST_SAVE_S)
        is_first = _claim(Path(folder), "model.lock")
        yield folder if is_first else _claimed_inner(folder, site, "model.lock")


def inner_name(site: str) -> str:
    name = re.sub(r"[^\w.]+", "-", site).strip("-.")
    return f"{PEERS}/{name}"


def _inner(folder: str, site: str) -> Path:
    return Path(folder, inner_name(site))


def _claimed_inner(folder: str, site: str, lock: str) -> str:
    """Peers of one host that only dial out have one name."""
    names = itertools.chain([site], (f"{site}-{number}" for number in itertools.count(2)))
    return str(next(path for name in names if _claim(path := _inner(folder, name), lock)))


def _claim(folder: Path, name: str) -> bool:
    """Whether no other process has this lock. This one then keeps it."""
    try:
        lock = _lock_in(folder, name)
    except OSError, Taken:  # nobody can write there, or this process has it already
        return True
    is_free = lock.acquire()
    if not is_free:
        lock.close()
    return is_free


def _lock_in(folder: Path, name: str) -> ProcessLock:
    (folder / PEERS).mkdir(parents=True, exist_ok=True)
    return ProcessLock(folder / PEERS / name)
