"""The files of a run with `data.local`: which there are on all ranks, and who reads which.

If several ranks find the same file, one of them reads it. Different files of one name are refused.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from healmpi.datasets.user_files import UserFiles


class LocalFiles(NamedTuple):
    """What the ranks have found. Node i is the owner `of_all.owners[i]`.

    - folder: where the files of this rank are
    - of_all: the files of all ranks, as if they were in that folder
    - digests: SHA-256 of each of them, by its name in the folder
    - hosted: for each rank, the nodes whose files it reads
    - is_preview: whether the run will have further ranks, whose files are unknown
    """

    folder: str
    of_all: UserFiles
    digests: Mapping[str, str]
    hosted: tuple[tuple[int, ...], ...]
    is_preview: bool = False


NO_FILES = LocalFiles(".", UserFiles(()), digests={}, hosted=((),), is_preview=True)
"""What a process knows that only builds the network of a finished run."""


def shared_out(finders: Sequence[tuple[int, ...]], ranks: int) -> tuple[tuple[int, ...], ...]:
    """The nodes of each rank. Ranks that have found the same files get about equally many.

    - finders: for each node, the ranks that have found its files
    """
    hosted: list[list[int]] = [[] for _ in range(ranks)]
    nodes_by_group: dict[tuple[int, ...], list[int]] = {}
    for node, group in enumerate(finders):
        nodes_by_group.setdefault(group, []).append(node)
    # The smallest groups come first, since their nodes have the least choice.
    for group in sorted(nodes_by_group, key=len):
        nodes = nodes_by_group[group]
        loads = {rank: len(hosted[rank]) for rank in group}
        chosen = []
        for _ in nodes:
            least_loaded = min(loads, key=loads.__getitem__)
            chosen.append(least_loaded)
            loads[least_loaded] += 1
        for node, rank in zip(nodes, sorted(chosen), strict=True):
            hosted[rank].append(node)
    return tuple(tuple(sorted(nodes)) for nodes in hosted)
