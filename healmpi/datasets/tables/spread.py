"""Counts over the rows of a table whose files may lie on several ranks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.ranks import Peers, Value
from healmpi.datasets.user_files import UserFiles


class Spread:
    """The file of each row. With `data.local` its methods ask all ranks (peers.py).

    - rows: number of rows of each file; 0 for those of other ranks
    - files: [rows], the index of each row's file in `found.files`
    """

    def __init__(self, peers: Peers, found: UserFiles, rows: Sequence[int]):
        self.peers, self.found = peers, found
        self.files = np.repeat(np.arange(len(rows), dtype=np.int32), rows)

    def keep(self, rows: np.ndarray) -> None:
        """Forget the other rows. rows: bool [rows]."""
        self.files = self.files[rows]

    def _counted(self, rows: np.ndarray) -> np.ndarray:
        """All ranks read a public test file, which is the last one. Only one counts its rows."""
        files = self.found.files
        if files[0].is_here or not files[-1].is_public:
            return rows
        return rows[self.files < len(files) - 1]

    def size(self) -> int:
        """The number of rows."""
        return self.peers.total("numbers of samples", len(self._counted(self.files)))

    def count(self, marked: np.ndarray) -> Any:
        """The number of marked rows; for bool [rows, columns], in each column."""
        found = self.peers.total("numbers of samples", self._counted(marked).sum(axis=0))
        return found if marked.ndim > 1 else int(found)

    def sizes(self, codes: np.ndarray, count: int) -> np.ndarray:
        """The number of rows with each of `count` codes: int64. codes: NaN or -1 for none."""
        codes = self._counted(codes)
        own = np.bincount(codes[codes >= 0].astype(np.int64), minlength=count)
        return self.peers.total("categories and classes", own)

    def by_file(
        self, topic: str, column: np.ndarray, fact: Callable[[np.ndarray], Value]
    ) -> dict[str, Value]:
        """A fact about the filled cells of each file that has some, by the file's name."""
        filled = ~np.isnan(column)
        cells, files = column[filled], self.files[filled]
        own = {file: fact(cells[rows]) for file, rows in rows_by_owner(files)}
        return {self.found.name(at): one for at, one in self.peers.merged(topic, own).items()}
