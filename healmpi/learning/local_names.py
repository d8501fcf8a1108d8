"""Selects the parameters and buffers that stay on their node: the patterns of `model.local`."""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

from healmpi.settings import UsageError

MOST_LISTED = 40
"""Largest number of names in an error message."""


def local_names(patterns: Sequence[str], names: Iterable[str]) -> list[str]:
    """The names that match one of the patterns (fnmatch), in their order.

    - names: those of the parameters and buffers that would be sent otherwise

    Raises UsageError if a pattern matches no name, or if no name is left to share.
    """
    names = list(names)
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in names):
            allowed = f"{pattern!r} matches nothing; expected patterns for {_listed(names)}"
            raise UsageError("model.local", list(patterns), allowed)
    found = [name for name in names if any(fnmatchcase(name, one) for one in patterns)]
    if patterns and len(found) == len(names):
        allowed = f"nothing is left to share; expected patterns for only some of {_listed(names)}"
        raise UsageError("model.local", list(patterns), allowed)
    return found


def _listed(names: Sequence[str]) -> str:
    """The names; of many only the first and the last ones, since heads come last."""
    if len(names) > MOST_LISTED:
        half = MOST_LISTED // 2
        names = [*names[:half], f"... {len(names) - 2 * half} more ...", *names[-half:]]
    return ", ".join(names)
