"""Limits numpy's BLAS to one thread, unless the user has set OPENBLAS_NUM_THREADS.

By default it starts one thread per core when it is loaded. With one rank per core these threads add
up to thousands on a large machine and compete with training. And a long sum in custom code, such as
`np.dot`, would have other bits with another number of threads.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import Any

VARIABLE = "OPENBLAS_NUM_THREADS"


@contextlib.contextmanager
def one_thread() -> Iterator[None]:
    """Context manager: OpenBLAS has one thread, whether it is loaded inside or was before."""
    if VARIABLE in os.environ:
        yield
        return
    with contextlib.ExitStack() as undo:
        os.environ[VARIABLE] = "1"
        undo.callback(os.environ.pop, VARIABLE, None)
        for get, put in _loaded():
            undo.callback(put, get())
            put(1)
        yield


def _loaded() -> Iterator[tuple[Any, Any]]:
    """The functions that get and set the number of threads, of each OpenBLAS in this process."""
    maps = Path("/proc/self/maps")
    lines = os.fsdecode(maps.read_bytes()).splitlines() if maps.exists() else []
    files = {line.split(maxsplit=5)[-1] for line in lines if "openblas" in line.rpartition("/")[2]}
    for library in map(ctypes.CDLL, filter(os.path.isfile, files)):
        # The wheels of numpy and scipy rename the functions.
        for before, after in product(("", "scipy_"), ("", "64_")):
            names = [f"{before}openblas_{verb}_num_threads{after}" for verb in ("get", "set")]
            if all(hasattr(library, name) for name in names):
                yield getattr(library, names[0]), getattr(library, names[1])
