"""What a source of arrays supplies."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from healmpi.datasets.columns import Columns, X, Y
from healmpi.datasets.data import EXTRAS
from healmpi.datasets.user_files import UserFiles


class Part(NamedTuple):
    """All samples, or the training samples, or the test samples.

    - columns: X and Y, and perhaps OWNER and some of EXTRAS
    - titles: what the user calls each of them
    """

    columns: Columns
    titles: Mapping[str, str]

    @property
    def x(self) -> Any:
        return self.columns[X]

    @property
    def y(self) -> Any:
        return self.columns[Y]

    @property
    def extras(self) -> list[str]:
        """The columns that come with tokens."""
        return [name for name in EXTRAS if name in self.columns]

    def adding(self, arrays: Mapping[str, Any]) -> Part:
        """With further or other columns."""
        return self._replace(columns=self.columns.adding(arrays))

    def without_extras(self) -> Part:
        arrays = {name: array for name, array in self.columns.arrays.items() if name not in EXTRAS}
        return self._replace(columns=Columns(arrays))


class NamedArrays(NamedTuple):
    """The arrays of a data set.

    - parts: one with all samples, or a training part and a test part
    - left: the names of unused arrays and files
    - files: where they come from. If these have owners, OWNER has their numbers
    """

    parts: Sequence[Part]
    left: Sequence[str] = ()
    files: UserFiles = UserFiles(())


def titles_of(parts: Sequence[Part], column: str) -> str:
    """What the user calls a column in all parts."""
    return " and ".join(part.titles[column] for part in parts)
