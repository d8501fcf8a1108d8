"""Refuses to rebuild a finished run whose data are now read differently.

Its models fit only the features, the split, the scaling and the classes that they were trained with.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from healmpi.datasets import corrections
from healmpi.results.schema import UNRECORDED
from healmpi.settings import UsageError

WAY_OUT = "healmpi 0.6.0 reads the data as the run did, and can export and replay it"

COMPUTATION_OF_0_6 = 9


@contextlib.contextmanager
def required(results: Path, computation: int | None) -> Iterator[None]:
    """Context manager: raise UsageError if the data that its body reads differ from the run's.

    - computation: the version that the results record; None if they have none
    """
    version = computation or UNRECORDED
    with corrections.recording() as made:
        try:
            yield
        except UsageError as error:
            _check(results, version, made)
            if version >= COMPUTATION_OF_0_6 or error.args[0] == "OUT.h5":
                raise
            # Readers refuse some files that earlier versions have misread.
            raise UsageError(f"{error}. If the files are unchanged, {WAY_OUT}") from error
    _check(results, version, made)


def _check(results: Path, version: int, made: set[corrections.Correction]) -> None:
    if newer := [one.text for one in sorted(made) if one.since > version]:
        why = f"its data are now read differently ({'; '.join(newer)})"
        raise UsageError("OUT.h5", str(results), f"{why}; {WAY_OUT}")
