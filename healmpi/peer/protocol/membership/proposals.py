"""How peers end with the same values of what cannot be averaged, and how a hub gets these.

Each peer proposes its named records beside its last digests (final_agreement.py). The greatest
text of a name wins: of the loops that have changed the value, that of the one with the most steps.
"""

import base64
import contextlib
from collections.abc import Iterable, Mapping

from healmpi.peer.protocol import records
from healmpi.peer.protocol.records import INHERITED, Record

VALUE_OF = "the value of "
"""How the key of a proposal begins."""

NUMBERED = VALUE_OF
"""The key of the numbered records. Only a hub takes them, since each peer keeps its counters."""

MOST_BYTES = 2**18
"""Limit of the proposals of one peer. It repeats them until all have ended."""


def proposals_of(carried: bytes, steps: int, peer: int) -> dict[str, str]:
    """The proposals of a peer that has made so many steps. The smallest records come first.

    - peer: its id. It breaks ties, so that both ends of a range come from one peer
    """
    named, numbered = records.split(carried)
    wanted = {VALUE_OF + name: record for name, record in named.items() if record.kind >= INHERITED}
    if numbered:
        wanted[NUMBERED] = Record(INHERITED, numbered)
    proposals = {}
    room = MOST_BYTES
    for key, record in sorted(wanted.items(), key=lambda item: len(item[1].data)):
        room -= len(key) + len(record.data)
        if room >= 0:
            data = base64.b64encode(record.data).decode()
            proposals[key] = f"{record.kind} {steps:020} {peer} {data}"
    return proposals


def greatest(shown: Iterable[Mapping[str, str]], prefix: str = VALUE_OF) -> dict[str, str]:
    """The greatest text of each key that begins with the prefix."""
    winners: dict[str, str] = {}
    for texts in shown:
        for key, text in texts.items():
            if key.startswith(prefix):
                winners[key] = max(text, winners.get(key, ""))
    return winners


def for_peer(winners: Mapping[str, str]) -> bytes:
    """The named records among the winning proposals, for `BorrowedModel.load_carried`."""
    named = _records_in(winners)
    named.pop("", None)
    return records.pack(named)


def for_hub(winners: Mapping[str, str], carried: bytes) -> bytes:
    """The carried state with the winners in place of its own records."""
    named = _records_in(winners)
    try:
        earlier, numbered = records.split(carried)
    except ValueError:  # its sender was faulty
        return carried
    proposed = named.pop("", None)
    # Shorter ones lack a frozen parameter that only another peer has changed.
    if proposed is not None and len(proposed.data) >= len(numbered):
        numbered = proposed.data
    return records.pack(earlier | named) + numbered


def _records_in(winners: Mapping[str, str]) -> dict[str, Record]:
    named = {}
    for key, text in winners.items():
        if key.startswith(VALUE_OF) and key.isprintable():
            with contextlib.suppress(ValueError):  # the sender is faulty
                *_, data = text.split(" ")
                named[key.removeprefix(VALUE_OF)] = Record(INHERITED, base64.b64decode(data))
    return named
