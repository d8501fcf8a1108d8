"""Share independent calls among processes, one for each core. h5py lets only one thread work."""

import contextlib
import multiprocessing
import os
import signal
import sys
import threading
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor

from healmpi_analysis.errors import AnalysisError

MOST_WORKERS = 8
FEWEST_ITEMS = 8
"""A worker is started only for at least this many items."""


@contextlib.contextmanager
def mapped[Item, Made](
    work: Callable[[Item], Made], items: Sequence[Item]
) -> Iterator[Iterator[Made]]:
    """Context manager: like `map(work, items)`, but in workers if that is safe and faster."""
    count = min(os.process_cpu_count() or 1, MOST_WORKERS, len(items) // FEWEST_ITEMS)
    if count < 2 or not _may_fork():
        yield map(work, items)
        return
    # Other ways to start a worker take a second for imports, and run the user's script again.
    pool = ProcessPoolExecutor(count, multiprocessing.get_context("fork"), _follow_parent)
    try:
        # Python warns of the idle threads of numerical libraries, which prepare for a fork.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            results = pool.map(work, items)
        yield results
    except BrokenExecutor:
        raise AnalysisError("a process that read the files was killed; is memory short?") from None
    finally:
        pool.shutdown(cancel_futures=True)


def _may_fork() -> bool:
    """A copy would inherit locks that other threads hold, and the connections of MPI."""
    is_alone = threading.active_count() == 1 and multiprocessing.parent_process() is None
    return sys.platform == "linux" and is_alone and "mpi4py.MPI" not in sys.modules


def _follow_parent() -> None:
    """Leave Ctrl-C to the parent, and end with it, even if it is killed."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    threading.Thread(target=_end_with_parent, daemon=True).start()


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)
