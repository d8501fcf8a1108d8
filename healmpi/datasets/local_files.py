"""The files of a run with `data.local`: which there are on all ranks, and who reads which."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from healmpi.datasets.user_files import UserFiles


class LocalFiles(NamedTuple):
    """What the ranks have found. Node i is the owner `found.owners[i]`.

    - folder: where the files of this rank are
    - found: the files of all ranks, as if they were in that folder
    - digests: SHA-256 of each of them, by its name in the folder
    - hosted: for each rank, the nodes whose files it reads
    - is_preview: whether the run will have further ranks, whose files are unknown
    """

    folder: str
    found: UserFiles
    digests: Mapping[str, str]
    hosted: tuple[tuple[int, ...], ...]
    is_preview: bool = False


NO_FILES = LocalFiles(".", UserFiles(()), {}, ((),), is_preview=True)
"""What a process knows that only builds the network of a finished run."""


def shared_out(finders: Sequence[tuple[int, ...]], ranks: int) -> tuple[tuple[int, ...], ...]:
    """The nodes of each rank. Ranks that have found the same files get about equally many.

    - finders: for each node, the ranks that have found its files
    """
    hosted: list[list[int]] = [[] for _ in range(ranks)]
    groups: dict[tuple[int, ...], list[int]] = {}
    for node, some in enumerate(finders):
        groups.setdefault(some, []).append(node)
    for some, nodes in sorted(groups.items(), key=lambda group: len(group[0])):
        loads, chosen = {rank: len(hosted[rank]) for rank in some}, []
        for _ in nodes:
            chosen.append(min(loads, key=loads.__getitem__))
            loads[chosen[-1]] += 1
        for node, rank in zip(nodes, sorted(chosen), strict=True):
            hosted[rank].append(node)
    return tuple(tuple(sorted(nodes)) for nodes in hosted)
