"""Records which rank has hosted which node, if they were not blocks in the order of the ranks.

With `run.placement = "cyclic"` the ranks get the nodes in turn. With `data.local` a rank hosts the
nodes whose files it has found: any nodes, or none.
"""

import functools
import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from . import printable
from .integrity import Wrong

RANK_OF_NODES = "rank_of_nodes"
"""Name of the record in the group `provenance`, and among the sources of a checkpoint."""


def record(rank_of: Sequence[int]) -> dict[str, str]:
    """The facts that `recorded` reads. rank_of: the rank of each node."""
    return {RANK_OF_NODES: " ".join(map(str, rank_of))}


@functools.lru_cache(maxsize=1)
def in_turn(nodes: int, ranks: int) -> str:
    """The record of ranks that have got the nodes in turn."""
    return record([node % ranks for node in range(nodes)])[RANK_OF_NODES]


def recorded(facts: Mapping[str, Any], nodes: int, ranks: int) -> Sequence[Sequence[int]] | None:
    """The nodes of each rank, ascending; None if the facts have no record. Raises Wrong."""
    return _hosted(str(facts[RANK_OF_NODES]), nodes, ranks) if RANK_OF_NODES in facts else None


@functools.lru_cache(maxsize=1)
def _hosted(text: str, nodes: int, ranks: int) -> Sequence[Sequence[int]]:
    """All parts of a run have the same record, so it is read only once."""
    words = text.split()
    if len(words) != nodes or not all(one.isdecimal() and int(one[:9]) < ranks for one in words):
        what = f"does not name one of {ranks} ranks for each of {nodes} nodes"
        raise Wrong("provenance", f"attribute {RANK_OF_NODES!r} {what}")
    hosted: list[list[int]] = [[] for _ in range(ranks)]
    for node, word in enumerate(words):
        hosted[int(word[:9])].append(node)
    return hosted


def of_ranks(
    facts: Mapping[str, Any], nodes: int, first: Sequence[int], count: Sequence[int]
) -> list[Sequence[int]]:
    """The nodes of each rank of a results file; none if its part is lost. Raises Wrong.

    - first, count: the tables `first_node` and `node_count`
    """
    if (hosted := recorded(facts, nodes, len(first))) is not None:
        return [some if there else [] for some, there in zip(hosted, count, strict=True)]
    return [range(one, one + many) for one, many in zip(first, count, strict=True)]


def heir(before: Sequence[int]) -> int:
    """The node whose new rank takes over the counters and records of a rank with these nodes."""
    return before[0] if before else 0


def as_index(nodes: Sequence[int]) -> slice | list[int]:
    """Ascending ids as an index into arrays and HDF5 tables: a slice, if they are consecutive."""
    if not nodes:
        return slice(0, 0)
    is_block = nodes[-1] - nodes[0] + 1 == len(nodes)
    return slice(nodes[0], nodes[-1] + 1) if is_block else list(nodes)


def threads_and_cores(ranks: Any) -> list[tuple[int, int, str]]:
    """For each host its compute threads, the cores that they may use, and its name, if recorded.

    - ranks: the columns of /ranks, by name
    """
    names = "host", "threads", "cores", "binding"
    if not all(name in ranks for name in names[:3]):
        return []
    threads_on = Counter[str]()
    cores_of_a_rank = Counter[str]()  # a lower bound, in case a long binding was cut off
    cores_on = defaultdict[str, set[int]](set)
    columns = [ranks[name][:] if name in ranks else itertools.repeat("") for name in names]
    for host, threads, cores, binding in zip(*columns, strict=False):
        if cores > 0:  # otherwise the rank has left no part
            host = printable(host)
            threads_on[host] += int(threads)
            cores_of_a_rank[host] = max(cores_of_a_rank[host], int(cores))
            for first, last in re.findall(r"(\d{1,5})(?:-(\d{1,5}))?", printable(binding)):
                cores_on[host].update(range(int(first), int(last or first) + 1))
    return [
        (threads, max(len(cores_on[host]), cores_of_a_rank[host]), host)
        for host, threads in threads_on.items()
    ]
