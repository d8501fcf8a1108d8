"""Counts over the rows of a table whose files may lie on several ranks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.ranks import Peers
from healmpi.datasets.user_files import UserFiles


class Spread:
    """The file of each row. With `data.local` its methods ask all ranks (ranks.py).

    - rows: the number of rows that were read from each file; 0 for those of other ranks
    - file_of_rows: the index of each remaining row's file
    """

    def __init__(self, peers: Peers, files: UserFiles, rows: Sequence[int]):
        self.peers = peers
        self.files = files
        self.rows = rows
        self.file_of_rows = np.repeat(np.arange(len(rows), dtype=np.int32), rows)

    def keep(self, is_used: np.ndarray) -> None:
        """Forget the other rows."""
        self.file_of_rows = self.file_of_rows[is_used]

    def _counted(self, rows: np.ndarray) -> np.ndarray:
        """All ranks read a public test file, which is the last one. Only one counts its rows."""
        files = self.files.files
        if files[0].is_here or not files[-1].is_public:
            return rows
        return rows[self.file_of_rows < len(files) - 1]

    def size(self) -> int:
        """The number of rows."""
        return self.peers.total("numbers of samples", len(self._counted(self.file_of_rows)))

    def count(self, marked: np.ndarray) -> Any:
        """The number of marked rows; for bool [rows, columns], in each column."""
        total = self.peers.total("numbers of samples", self._counted(marked).sum(axis=0))
        return total if marked.ndim > 1 else int(total)

    def sizes(self, codes: np.ndarray, count: int) -> np.ndarray:
        """The number of rows with each of `count` codes: int64. codes: NaN or -1 for none."""
        codes = self._counted(codes)
        own = np.bincount(codes[codes >= 0].astype(np.int64), minlength=count)
        return self.peers.total("categories and classes", own)

    def filled_rows(self, column: np.ndarray) -> dict[int, np.ndarray]:
        """The indices of a column's filled cells, for each file here that has some."""
        return dict(rows_by_owner(np.where(np.isnan(column), -1, self.file_of_rows)))

    def by_file[Value](
        self, topic: str, column: np.ndarray, fact: Callable[[np.ndarray], Value]
    ) -> dict[str, Value]:
        """A fact about the filled cells of each file that has some, by the file's name."""
        own = {file: fact(column[rows]) for file, rows in self.filled_rows(column).items()}
        return {
            self.files.name(file): value for file, value in self.peers.merged(topic, own).items()
        }
