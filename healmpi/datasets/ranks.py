"""Lets the ranks that read data of their own agree, by counts and sums. Uses only numpy.

Without `data.local` one process reads all files, and each function returns what it was given. So a
reader has one way to decide for both cases.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np

from healmpi.settings import Misuse, UsageError, error_text
from healmpi.state import record

_VALUE, _IDLE, _DONE = range(3)


@record
class _Word(NamedTuple):
    """What a rank contributes to an exchange.

    - topic: what the value is; for _DONE, the depth of the block that the rank has left
    - value: for _DONE, its error, else whether it was interrupted
    """

    kind: int
    topic: str | int = ""
    value: Any = None


class _Interrupted(BaseException):
    """Another rank has left the block. No handler of a reader may take this for its own error."""


@record
class Peers:
    """The ranks that read one data set, each its own files.

    All of them must call the same methods in the same order, inside `together`. Each call names its
    topic, which says what is revealed (docs/local.md).

    - exchange: sends a value to all ranks, and returns those of all; None: this process reads all
      files
    - has_others: False if this is the only rank, as when an owner checks its files
    """

    def __init__(
        self, exchange: Callable[[Any], Iterable[Any]] | None = None, has_others: bool = True
    ):
        self._exchange = exchange
        self._is_overheard = has_others and exchange is not None
        self._depth = 0

    @property
    def is_local(self) -> bool:
        """Whether the samples of other owners may be absent, as with `data.local`."""
        return self._exchange is not None

    def quoted(self, cell: object) -> str:
        """A cell for a message. Other ranks read all messages, so with them it is not shown."""
        return "the value there" if self._is_overheard else f"{cell!r:.60}"

    @contextlib.contextmanager
    def privately(self, file: str) -> Iterator[None]:
        """Context manager for reading a file: other ranks do not learn why it is refused."""
        try:
            yield
        except ValueError, OSError:
            if not self._is_overheard:
                raise
            how = "its owner sees why with the same options and --dry-run, in a single process"
            raise UsageError(f"{file} is refused; the reason may quote a cell, so {how}") from None

    def gather[Value](self, topic: str, value: Value) -> list[Value]:
        """The value of each rank. What is made of them must not depend on their order."""
        if self._exchange is None:
            return [value]
        if not self._depth:
            raise Misuse(f"the ranks can agree on {topic} only while they load the data")
        words = [word for word in self._exchange(_Word(_VALUE, topic, value)) if word.kind != _IDLE]
        if any(word.kind == _DONE for word in words):
            raise _Interrupted
        if len(topics := sorted({word.topic for word in words})) > 1:
            raise UsageError(f"the ranks read their files differently: {' and '.join(topics)}")
        return [word.value for word in words]

    def total(self, topic: str, counts: Any) -> Any:
        """The sum of whole numbers, or of arrays of them. Floats need an order, see `merged`."""
        return sum(self.gather(topic, counts))

    def any(self, topic: str, flags: Any) -> Any:
        """Whether a flag is set on any rank; for an array, each of its flags."""
        return np.any(self.gather(topic, flags), axis=0)

    def all(self, topic: str, flags: Any) -> Any:
        """Whether a flag is set on all ranks; for an array, each of its flags."""
        return np.all(self.gather(topic, flags), axis=0)

    def union(self, topic: str, items: Iterable[Any]) -> list[Any]:
        """The different items of all ranks, sorted. Neither their order nor number is sent."""
        return sorted({item for own in self.gather(topic, sorted({*items})) for item in own})

    def merged[Key: (int, str), Value](
        self, topic: str, own: Mapping[Key, Value]
    ) -> dict[Key, Value]:
        """The values of all files or owners, in the order of their keys."""
        values = {
            key: value for of_rank in self.gather(topic, own) for key, value in of_rank.items()
        }
        return {key: values[key] for key in sorted(values)}

    @contextlib.contextmanager
    def together(self, is_idle: bool = False) -> Iterator[None]:
        """Context manager: if the block fails on any rank, all raise the first rank's error.

        Blocks can be nested.

        - is_idle: whether this rank has no file. It then skips what the others do in the block
        """
        if self._exchange is None:
            yield
            return
        self._depth += 1
        own: Exception | None = None
        is_cut_short = False
        try:
            yield
        except _Interrupted:
            is_cut_short = True
        except Exception as error:
            own = error
        finally:
            depth = self._depth
            self._depth -= 1
        sent = own
        if own is not None and not isinstance(own, UsageError):
            sent = UsageError(type(own).__name__ if self._is_overheard else error_text(own))
        is_silent = is_idle and own is None
        last_word = _Word(_IDLE) if is_silent else _Word(_DONE, depth, sent or is_cut_short)
        outcomes = self._outcomes(last_word, depth)
        errors = [outcome for outcome in outcomes if isinstance(outcome, UsageError)]
        if errors:
            raise own if own and sent and sent.args == errors[0].args else errors[0]
        if any(outcomes):
            raise UsageError("the ranks read their files differently")

    def _outcomes(self, last_word: _Word, depth: int) -> list[Any]:
        """Wait until all ranks have left the block at this depth. Returns their last values."""
        assert self._exchange is not None
        # This ends, since a rank that sees _DONE leaves its blocks.
        while True:
            words = [word for word in self._exchange(last_word) if word.kind != _IDLE]
            if any(word.kind == _DONE and word.topic < depth for word in words):
                raise _Interrupted
            if all(word.kind == _DONE and word.topic == depth for word in words):
                return [word.value for word in words]


ALONE = Peers()
"""The peers of a process that reads all files."""
