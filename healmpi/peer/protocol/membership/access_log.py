"""Records downloads of the model, refusals and revocations, for a member's logs and its status.

Events of one kind and one member share an entry. So a member that floods hides no other.
A trainer pulls the model from several members, and each of them records it once for each connection.
"""

import collections
import json
import logging
from dataclasses import dataclass
from typing import Any, NamedTuple

from healmpi.config.waits import TICKS_IN_MS
from healmpi.files.nesting import parse_json
from healmpi.peer.protocol.description import printable
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.messages import is_count
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.identity import Access, AccessEvent

LOG = logging.getLogger("healmpi.peer")

REPEAT_TICKS = 60 * TICKS_IN_S
"""Least time between two lines of one entry. The second says how many events it stands for."""

MOST_ENTRIES = 1024
MOST_SHOWN = 100
LONGEST_TEXT = 600


class Summary(NamedTuple):
    """An entry as the status has it. text, age_ms: of its last event."""

    kind: str
    who: str
    text: str
    events: int
    age_ms: int


@dataclass(slots=True)
class _Entry:
    last: AccessEvent
    last_at: int
    quiet_until: int
    events: int = 0
    logged: int = 0


class AccessLog:
    """That of one member. Times are ticks. totals: the number of events of each kind."""

    def __init__(self, environment: Environment):
        self._transport = environment.transport
        self._event_log = environment.event_log
        self._entries: dict[tuple[Access, str], _Entry] = {}  # the latest last
        self._now = 0
        self.totals = collections.Counter[Access]()

    def record(self, event: AccessEvent, now: int) -> None:
        self._now = now
        entry = self._entries.pop(event.subject, None) or _Entry(event, now, quiet_until=now)
        entry.last = event._replace(text=printable(event.text[:LONGEST_TEXT]))
        entry.last_at = now
        entry.events += 1
        self._entries[event.subject] = entry
        self.totals[event.kind] += 1
        if now >= entry.quiet_until:
            self._log(entry)
        if len(self._entries) > MOST_ENTRIES:
            self._log(self._entries.pop(next(iter(self._entries))))

    def review(self, now: int, is_last: bool = False) -> None:
        """Record the transport's events, and log those that were held back, if it is time."""
        self._now = now
        for event in self._transport.access_events():
            self.record(event, now)
        for entry in self._entries.values():
            if is_last or now >= entry.quiet_until:
                self._log(entry)

    def _log(self, entry: _Entry) -> None:
        unlogged = entry.events - entry.logged
        if not unlogged:
            return
        entry.logged = entry.events
        entry.quiet_until = self._now + REPEAT_TICKS
        kind, who, text = entry.last
        if unlogged > 1:
            text = f"{unlogged} times: {text}"
        if who:  # the transport warns of strangers by itself
            LOG.log(logging.INFO if kind is Access.DOWNLOAD else logging.WARNING, "%s", text)
        if self._event_log:
            self._event_log.accessed(kind, text)

    def summaries(self) -> list[Summary]:
        """The latest entries, the oldest first. Any thread may call this."""
        return [
            Summary(
                kind.value,
                who,
                entry.last.text,
                entry.events,
                max(0, self._now - entry.last_at) // TICKS_IN_MS,
            )
            for (kind, who), entry in [*self._entries.copy().items()][-MOST_SHOWN:]
        ]

    def as_json(self) -> str:
        return json.dumps(self.summaries())


def parse(text: str) -> list[Summary]:
    """The summaries in any text. Raises ValueError."""
    rows = parse_json(text)
    if type(rows) is not list or len(rows) > MOST_SHOWN or not all(map(_is_summary, rows)):
        raise ValueError("an access log has a value that is not allowed")
    return [Summary(*row) for row in rows]


def _is_summary(row: Any) -> bool:
    if type(row) is not list or [*map(type, row)] != [str, str, str, int, int]:
        return False
    *texts, events, age_ms = row
    has_texts = all(len(text) <= LONGEST_TEXT and text.isprintable() for text in texts)
    return has_texts and is_count(events) and is_count(age_ms)
