"""Puts the findings of verify.py into words."""

import itertools
import time
from collections import Counter
from collections.abc import Iterable, Iterator

from healmpi.ledger.blocks import text_of
from healmpi.ledger.folder import LedgerFolder
from healmpi.ledger.records import TRAINED
from healmpi.ledger.verify import Verified
from healmpi.settings import plural

SHOWN = 10
"""Largest number of lines about one subject."""


def date(seconds: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(min(seconds, 2**37)))


def lines(folder: LedgerFolder, found: Verified, anchored: int) -> list[str]:
    """The report, with the verdict as its last line.

    - anchored: when the root was anchored, in seconds since 1970; 0: unknown
    """
    anchor = [f"anchor: {date(anchored)}"] if anchored else []
    return [*_heading(folder, found), *anchor, *_findings(folder, found), _verdict(found)]


def _heading(folder: LedgerFolder, found: Verified) -> Iterator[str]:
    run = folder.run
    yield f"{run.title}: {plural(run.nodes, 'node')}, models of {run.floats} floats"
    yield f"run: {text_of(run.cid)}"
    if found.root is not None:
        yield f"root: {text_of(found.root)}"
    else:
        yield "root: none, so missing last records of a log cannot be noticed"
    if run.seed is not None:
        yield f"keys: derived from the seed {run.seed}, so anybody can sign for any node"


def _findings(folder: LedgerFolder, found: Verified) -> Iterator[str]:
    nodes, records = folder.run.nodes, plural(found.records, "record")
    yield f"logs: {nodes - len(found.damaged)} of {nodes} are whole, {records}"
    yield from _some(f"node {node}: {text}" for node, text in found.damaged.items())
    yield from _some(found.problems)
    false = {one.cid for pairs in found.false.values() for _, one in pairs if one.step != TRAINED}
    counts = {
        "false": len(false),
        "with missing inputs": found.incomplete,
        "not recomputed (outer optimizer or custom average)": found.unchecked,
    }
    others = "".join(f", {count} {what}" for what, count in counts.items() if count)
    yield f"averages: {found.right} right{others}"
    yield f"proven false: {plural(len(found.false), 'node')}"
    yield from _some(_accusation(node, found) for node in sorted(found.false))
    if silent := (+found.unanswered).most_common():
        yield "models that a hub has averaged and not answered (no proof: answers can be lost):"
        yield from _some(f"node {hub}: {count} of {found.averaged[hub]}" for hub, count in silent)


def _accusation(node: int, found: Verified) -> str:
    claims = Counter(claim for claim, _ in found.false[node])
    first = min(record.cycle for _, record in found.false[node])
    what = ", ".join(f"{claim} ({plural(count, 'record')})" for claim, count in claims.items())
    sizes = [len(proof.data) for proof in found.stored if proof.record.node == node]
    stored = f"{plural(len(sizes), 'proof')} found in the run"
    return f"node {node}, first in cycle {first}: {what}; {stored}" + (
        f", the smallest of {min(sizes)} bytes" if sizes else ""
    )


def _some(lines: Iterable[str]) -> Iterator[str]:
    rest = iter(lines)
    yield from (f"  {line}" for line in itertools.islice(rest, SHOWN))
    if more := sum(1 for _ in rest):
        yield f"  ... and {more} more"


def _verdict(found: Verified) -> str:
    wrong = ["DAMAGED"] * (not found.is_whole) + ["FALSE"] * bool(found.false)
    return " and ".join(wrong) or ("RIGHT" if found.root else "UNFINISHED")
