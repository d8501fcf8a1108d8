"""The benchmarks. In each file, `cases(setting)` returns the cases; BENCHMARKS describes them."""

import importlib
import pkgutil
from collections.abc import Sequence

from healmpi.bench.case import Case, Setting
from healmpi.settings import UsageError

BENCHMARKS = {
    "latency": "one message between the first and last rank: half the round-trip time",
    "bandwidth": "a burst of messages from the first to the last rank",
    "bidirectional": "bursts in both directions; counts the bytes of both",
    "sparse": "messages to a few ranks that do not know who will send to them",
    "communicator": "creating, reusing and freeing a communicator for a group of ranks",
    "average": "averaging one vector per rank: with healmpi, and with MPI_Allreduce",
    "healing": "after the death of all hubs: agreement, communicator and first average",
    "exchange": "a model between two ranks: with healmpi, and with plain Send and Recv",
    "overlap": "models are sent in both directions while both ranks train",
}

SMALLEST = "a bandwidth needs at least 1 byte, and a model or vector 4"


def check_names(names: Sequence[str]) -> None:
    """Raise UsageError if a benchmark does not exist."""
    for name in names:
        if name not in BENCHMARKS:
            raise UsageError("NAME", name, f"expected one of {', '.join(BENCHMARKS)}")


def cases(names: Sequence[str], setting: Setting) -> list[Case]:
    """Return the cases of these benchmarks, or of all if `names` is empty. Imports MPI."""
    modules = [
        importlib.import_module(f"{__name__}.{one.name}") for one in pkgutil.iter_modules(__path__)
    ]
    found = [case for module in modules for case in module.cases(setting)]
    wanted = [name for name in BENCHMARKS if name in names or not names]
    return [case for name in wanted for case in found if case.benchmark == name]


def too_small(names: Sequence[str], sizes: Sequence[int], found: Sequence[Case]) -> str:
    """Return a warning about sizes that are too small for a benchmark; '' if there are none.

    found: the result of `cases`
    """
    measured = {(case.benchmark, case.key.counts().get("bytes")) for case in found}
    lacking: dict[str, list[str]] = {}  # sizes -> benchmarks
    for name in BENCHMARKS:
        missing = [str(size) for size in sizes if (name, size) not in measured]
        if missing and name != "communicator" and (name in names or not names):
            lacking.setdefault(", ".join(missing), []).append(name)
    parts = [f"{missing} bytes in {', '.join(where)}" for missing, where in lacking.items()]
    return f"not measured: {'; '.join(parts)} ({SMALLEST})" if parts else ""
