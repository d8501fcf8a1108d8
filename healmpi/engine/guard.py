"""Error handling across ranks: an error on one rank ends the run on all ranks in the same step.

So no rank waits for one that has failed.
"""

import traceback
from collections.abc import Callable
from contextvars import ContextVar

from healmpi.machine import memory
from healmpi.settings import Misuse, UsageError
from healmpi.transport.interface import Transport, is_of_mpi, nothing

PRINTS_TRACEBACKS = ContextVar("prints_tracebacks", default=True)
"""False for a caller that gets the error as the cause of RunFailed."""

_AFTER_DIVERGENCE = "; before that, a model had diverged to NaN or infinity"


class RunFailed(RuntimeError):
    """The run has failed on some rank.

    Raised on all ranks. No communication is left open, so another run can follow.
    """


class Diverged(RunFailed):
    """The run has failed in code that met a model with NaN or infinity."""


class Guard:
    """Runs the work of one rank and remembers its first error.

    has_diverged: whether a model of this rank has NaN or infinity
    """

    def __init__(self, transport: Transport, has_diverged: Callable[[], bool] = nothing):
        self._transport = transport
        self._has_diverged = has_diverged
        self._failure: str | None = None
        self._cause: BaseException | None = None

    @property
    def failed(self) -> bool:
        return self._failure is not None

    @property
    def reason(self) -> str:
        """Why this rank has failed; empty if it has not."""
        return self._failure or ""

    def __call__(self, work: Callable[[], None]) -> None:
        """Run `work`. After a failure nothing is run any more.

        The other ranks learn of a failure when the next step is closed.
        """
        if self._failure is not None:
            return
        try:
            work()
        except RunFailed as error:
            self._failure, self._cause = str(error), error.__cause__
        except Exception as error:
            if is_of_mpi(error):
                raise
            # The messages of these errors are complete without a traceback.
            is_complete = isinstance(error, OSError | MemoryError | Misuse | UsageError)
            is_lack = memory.is_lack(error) and not isinstance(error, UsageError)
            if not (is_complete or is_lack) and PRINTS_TRACEBACKS.get():
                traceback.print_exc()
            self._cause = error
            self._failure = f"rank {self._transport.rank}: {type(error).__name__}: {error}"
            if is_lack:
                self._failure += (
                    "; memory has run out: use a smaller model or learner.batch_size, more ranks, "
                    "or more memory for each"
                )
            elif not is_complete and self._has_diverged():
                self._failure += _AFTER_DIVERGENCE

    def value[Value](self, work: Callable[[], Value], otherwise: Value) -> Value:
        """The result of `work`, or `otherwise` if it fails or something has failed before."""
        found = [otherwise]
        self(lambda: found.append(work()))
        return found[-1]

    def fail_together(self) -> None:
        """Raise RunFailed on all ranks if any rank has failed."""
        first = next(
            (one for one in self._transport.allgather(self._failure) if one is not None), None
        )
        if first is not None:
            self._transport.give_up()
            self._transport.finish()
            kind = Diverged if first.endswith(_AFTER_DIVERGENCE) else RunFailed
            raise kind(first) from self._cause
