"""The ranks of a job, and how they agree on values and on errors. One process is a job of one.

`allgather` and `of_all` give each rank a value of every other. The other methods cost a rank only
the logarithm of their number, unless ranks can die: then no rank may depend on a third.
"""

import contextlib
import hashlib
import os
import traceback
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from healmpi.engine.guard import PRINTS_TRACEBACKS, RunFailed
from healmpi.plugins.objects import is_of_session
from healmpi.results.schema import ResultsError
from healmpi.settings import Misuse, UsageError
from healmpi.transport.interface import Job, is_of_mpi

FAULTS = (OSError, MemoryError, ResultsError, Misuse)
"""Errors of the machine or of custom classes. Their message suffices, without a traceback."""


class Refused(Exception):
    """The input cannot be used. Raised on all ranks."""


class _Agreement(Protocol):
    """The module transport/mpi/agreement.py."""

    def lowest(self, value: Any) -> Any: ...

    def gather(self, value: Any) -> list[Any]: ...

    def unless_same(self, digest: int | None, value: Any) -> list[Any]: ...


@dataclass(frozen=True, slots=True)
class Ranks:
    """The ranks of this job.

    - job: None for a single process
    - absent: ranks that have stayed dead when others returned to the run
    - place_on_machine: `local_rank` of a single process that is a rank of another job
    """

    rank: int = 0
    size: int = 1
    job: Job | None = None
    absent: frozenset[int] = frozenset()
    place_on_machine: int = 0

    @property
    def first(self) -> int:
        """The rank that prepares a run: the lowest that is not absent."""
        return next(rank for rank in range(self.size) if rank not in self.absent)

    @property
    def leads(self) -> bool:
        """Whether this process prints and merges the results: the first rank that is alive."""
        return self.rank == (0 if self.job is None else self.job.first())

    @property
    def dead(self) -> list[int]:
        """The ranks that have died."""
        return [] if self.job is None else sorted(self.job.dead())

    def local_rank(self) -> int:
        """Return the rank of this process among those of its machine.

        Called on all ranks together.
        """
        return self.place_on_machine if self.job is None else self.job.local_rank()

    def allgather[Value](self, value: Value) -> list[Value]:
        """Return the values of all live ranks, in rank order."""
        return [value] if self.job is None else self.job.allgather(value)

    def of_all[Value](self, value: Value) -> list[Value]:
        """Like `allgather`, before a run: raises ConnectionError if a rank has died.

        The value of the first rank stands in for those of absent ranks.
        """
        found = self.allgather(value)
        if len(found) + len(self.absent) < self.size:
            rank = min({*self.dead} - self.absent)
            raise ConnectionError(f"rank {rank} has ended before the run began")
        first = found[0]
        for rank in sorted(self.absent):
            found.insert(rank, first)
        return found

    def _agreement(self) -> _Agreement | None:
        """The collective operations of MPI; None without MPI, or if ranks can die."""
        if self.job is None or self.job.tolerates_deaths():
            return None
        from healmpi.transport.mpi import agreement

        return agreement

    def lowest[Value](self, value: Value | None) -> Value | None:
        """Return the value of the lowest live rank on which it is not None, if there is one."""
        if agreement := self._agreement():
            return agreement.lowest(value)
        return next((one for one in self.allgather(value) if one is not None), None)

    def anywhere(self, holds: bool) -> bool:
        """Whether something holds on any live rank."""
        return bool(self.lowest(holds or None))

    def broadcast[Value](self, value: Value) -> Value:
        """Return the value of the first rank. Raises like `of_all`."""
        mine: Any = value if self.rank == self.first else None
        agreement = self._agreement()
        return agreement.lowest(mine) if agreement else self.of_all(mine)[0]

    def gather[Value](self, value: Value) -> list[Value]:
        """Like `allgather` on the first live rank. The others may get an empty list."""
        agreement = self._agreement()
        return agreement.gather(value) if agreement else self.allgather(value)

    def unless_same[Value](self, value: Value, is_wrong: bool = False) -> list[Value]:
        """Like `of_all`, but the list may be empty if all values have the same `repr`.

        - is_wrong: all ranks get the list, even if the values are the same
        """
        if agreement := self._agreement():
            digest = int.from_bytes(hashlib.sha256(ascii(value).encode()).digest()[:8]) >> 1
            return agreement.unless_same(None if is_wrong else digest, value)
        return self.of_all(value)

    def of_first[Value](self, attempt: Callable[[], Value]) -> Value:
        """Call `attempt` on the first rank, and return its result on all.

        A UsageError becomes Refused on all ranks.
        """
        found: Any = None
        with self.refuse_together():
            if self.rank == self.first:
                found = attempt()
        return self.broadcast(found)

    def check_same(self, values: Mapping[str, Any], error: str | None = None) -> None:
        """Raise Refused on all ranks if a value differs from rank 0, or a rank has an error."""
        found = self.unless_same((error, values), error is not None)
        if not found:
            return
        for error, _ in found:
            if error is not None:
                raise Refused(error)
        first = found[0][1]
        for rank, (_, mine) in enumerate(found[1:], 1):
            for name in dict.fromkeys([*first, *mine]):
                here, there = mine.get(name, "nothing"), first.get(name, "nothing")
                if here != there:
                    allowed = f"expected the same on every rank: rank {rank} has {here!r}, but rank {self.first} has {there!r}"
                    if is_of_session(here):
                        allowed += (
                            "; a variable that its code uses differs between the ranks, as it does "
                            "if it comes from the clock or from random numbers without a seed"
                        )
                    raise Refused(str(UsageError(name, here, allowed)))

    def refuse_together(self) -> contextlib.AbstractContextManager[None]:
        """Context manager: if its body raises UsageError on a rank, all ranks raise Refused."""
        return self._together(UsageError, (OSError, MemoryError), Refused)

    def fail_together(
        self, faults: tuple[type[Exception], ...] = FAULTS
    ) -> contextlib.AbstractContextManager[None]:
        """Context manager: if its body raises one of `faults` on a rank, all raise RunFailed."""
        return self._together((), faults, RunFailed)

    @contextlib.contextmanager
    def _together(self, plain: Any, faults: Any, outcome: type[Exception]) -> Iterator[None]:
        """Context manager: raise `outcome` on all ranks if its body fails on one.

        - plain: errors that are reported by their message alone
        - faults: errors that are reported with rank and type
        """
        sentence, cause = None, None
        try:
            yield
        except plain as error:
            sentence, cause = str(error), error.__cause__
        except faults as error:
            if is_of_mpi(error):
                raise
            if (
                not isinstance(error, FAULTS) and PRINTS_TRACEBACKS.get()
            ):  # FAULTS need no traceback
                traceback.print_exc()
            sentence, cause = f"rank {self.rank}: {type(error).__name__}: {error}", error
        first = self.lowest(sentence)
        if first is not None:
            raise outcome(first) from cause


def refresh(folder: Path) -> None:
    """Renew NFS's cache of a folder that another host has changed."""
    # Opening it does that. A list of all entries would grow with the ranks.
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        next(entries, None)
