"""How a team is doing, as one member knows it: for `Peer.status` and `healmpi status`."""

import time
from collections.abc import Sequence
from typing import Any

from healmpi.peer.keys.certificates import date_of
from healmpi.peer.protocol import description
from healmpi.peer.protocol.environment import SMALL
from healmpi.peer.protocol.membership import access_log, progress_table
from healmpi.peer.protocol.membership.progress_table import (
    HAS_FINISHED,
    HAS_FOLDER,
    HAS_NO_DATA,
    IS_HUB,
    LEADS,
    STEP_PARTS,
    WATCHES,
    AgedRow,
)
from healmpi.peer.protocol.messages import NO_SCHEMA, Envelope, Header, StatusReply, StatusRequest
from healmpi.peer.protocol.serializer import deserialize, serialize
from healmpi.peer.protocol.wire_format import LONGEST_HEAD
from healmpi.peer.transport.tcp import TcpTransport, address_in
from healmpi.settings import UsageError, plural
from healmpi.transport.connection_state import State
from healmpi.transport.identity import Access, Role, is_reachable, name_in
from healmpi.transport.wire import WireError

REPLY_POLL_S = 0.1

RETRY_AFTER_S = 1.0
"""A question without an answer is repeated after this time."""

PACE_TITLES = "interval", "age", "precision", "limit", "factor"
TITLES = "member", "role", "steps", "steps/s", "averaged", "MB out", "MB in", *PACE_TITLES
TEXT_COLUMNS = 2

SHOWN_ACCESSES = 10


class TeamStatus(dict[str, Any]):
    """The dictionary of `Peer.status` and `healmpi status --json`. `print` shows a table.

    - address: the member that has answered
    - stage, has_ended: its stage, and whether it has ended that and not begun the next one
    - global_step, progress, round, steps_per_s: the figures of the team
    - loss: the mean of the members' training losses; None if none has one
    - members: a list of at most 1,024; empty until the member is in a team
    - access_log: the last 100 entries of the member that has answered. Each has `kind` ("download",
      "refused" or "revoked"), `who`, their number of `events`, and `text` and `age_s` of the last

    Each member has these keys:

    - address, is_hub, is_leader: who it is, and whether it averages for others, or leads
    - is_reachable: false if it only dials out
    - has_data: false for a dedicated hub, or a member with the role "watch"
    - has_finished: whether its loop has ended
    - name, role: from its own key; None and "train" with a shared one
    - key_issued_us, key_expires_us: when that key was written and expires, in microseconds since
      1970, or None
    - downloads, refusals: how many it has served and recorded since its start
    - steps, steps_per_s: the steps that it has handed over since it joined, and its speed
    - loss: its recent training loss, from its trainer or from `peer.record(loss=...)`. None if
      that is not finite, and for a private peer
    - progress: the team's steps as it knows them
    - since_average_s: the time since its last average; None before the first
    - interval_steps, age_steps: its steps between two averages of a value, and from sending a
      change until it has the average; None until a streamed round has measured them
    - precision: in which its changes travel, as in `rule.codec`; None if unknown
    - limit: what keeps averages from being more frequent: "link", "processor", "options", slower
      "peers", or None
    - step_factor: by which the steps of its Adam or Muon are lengthened; 1 for SGD
    - lacks_kernel: false, since every installation has the compiled kernel
    - has_checkpoint: whether it keeps a folder
    - saved_progress, since_save_s: the steps of its last good save, and the time since; None
      before the first one since its start
    - error: why it cannot save at present, or None
    - bytes_sent, bytes_received: since its start, before encryption
    - age_s: how old these figures are

    Figures are about a second old, and a dead member is listed for about 6 s. Both times grow
    beyond 12 members.
    """

    def __str__(self) -> str:
        members = self["members"]
        stage = f", in stage {self['stage']}" if self["stage"] else ""
        if not members:
            state = f"is not in a team yet{stage}"
            if self["has_ended"]:
                state = f"has ended stage {self['stage']}, and has not begun another"
            return "\n".join([f"{self['address']} {state}", *self._accesses()])
        count = "1 member" if len(members) == 1 else f"{len(members)} members"
        loss = "" if self["loss"] is None else f", loss {self['loss']:.4g}"
        head = (
            f"{self['address']} knows {count}: {self['progress']:,} steps, "
            f"{self['steps_per_s']:.1f} steps/s, round {self['round']:,}, "
            f"global step {self['global_step']:,}{loss}{stage}"
        )
        rows = [TITLES, *map(_cells_of, members)]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        saves = [_saves_of(member) for member in members if member["has_checkpoint"]]
        table = [_line(row, widths) for row in rows]
        return "\n".join([head, *table, *self._accesses(), *self._expiries(), *saves])

    def _expiries(self) -> list[str]:
        expiring = (member for member in self["members"] if member["key_expires_us"])
        keys = sorted({(member["key_expires_us"], str(member["name"])) for member in expiring})
        return [f"the key of {name} expires on {date_of(expires_us)}" for expires_us, name in keys]

    def _accesses(self) -> list[str]:
        """The last entries of the member that has answered, and the counts of the others."""
        entries = self["access_log"]
        lines = [*map(_access_line, entries[-SHOWN_ACCESSES:])]
        if len(entries) > SHOWN_ACCESSES:
            lines.append(f"  and {len(entries) - SHOWN_ACCESSES} earlier ones, which --json shows")
        if lines:
            lines.insert(0, f"{self['address']} has recorded:")
        for member in self["members"]:
            if member["address"] != self["address"] and (member["downloads"] or member["refusals"]):
                downloads = plural(member["downloads"], "download")
                refusals = plural(member["refusals"], "refusal")
                lines.append(f"{member['address']} has recorded {downloads} and {refusals}")
        return lines


def status_of(
    address: str,
    progress: int,
    rounds: int,
    present: list[AgedRow],
    accesses: Sequence[access_log.Summary] = (),
    stage: int = 0,
    has_ended: bool = False,
) -> TeamStatus:
    losses = [float(row.loss) for row, _ in present if row.loss]
    return TeamStatus(
        address=address,
        stage=stage,
        has_ended=has_ended,
        global_step=progress_table.global_step_in(present),
        progress=progress,
        round=rounds,
        steps_per_s=sum(heard.row.speed for heard in present) / progress_table.SPEED_PERIOD_S,
        loss=sum(losses) / len(losses) if losses else None,
        members=[_member_of(heard) for heard in present],
        access_log=[*map(_access_of, accesses)],
    )


def _access_of(summary: access_log.Summary) -> dict[str, Any]:
    kind, who, text, events, age_ms = summary
    return {"kind": kind, "who": who, "events": events, "text": text, "age_s": age_ms / 1000}


def _access_line(entry: dict[str, Any]) -> str:
    times = f" ({entry['events']:,} times)" if entry["events"] > 1 else ""
    return f"  {entry['age_s']:.0f} s ago: {entry['text']}{times}"


def _member_of(heard: AgedRow) -> dict[str, Any]:
    row = heard.row
    since_average_ms = row.lived_ms - row.averaged_ms + heard.age_ms
    return {
        "address": row.name,
        "name": name_in(row.name) or None,
        "role": (Role.WATCH if row.flags & WATCHES else Role.TRAIN).value,
        "key_issued_us": row.issued_us or None,
        "key_expires_us": row.expires_us or None,
        "is_hub": bool(row.flags & IS_HUB),
        "is_leader": bool(row.flags & LEADS),
        "is_reachable": is_reachable(row.name),
        "has_data": not row.flags & (HAS_NO_DATA | WATCHES),
        "has_finished": row.flags & (HAS_FINISHED | HAS_NO_DATA | WATCHES) == HAS_FINISHED,
        "steps": row.steps,
        "steps_per_s": row.speed / progress_table.SPEED_PERIOD_S,
        "loss": float(row.loss) if row.loss else None,
        "progress": row.progress,
        "since_average_s": since_average_ms / 1000 if row.averaged_ms else None,
        "interval_steps": row.interval / STEP_PARTS if row.interval else None,
        "age_steps": row.age / STEP_PARTS if row.interval else None,
        "precision": row.codec or None,
        "limit": row.limit or None,
        "step_factor": row.step_factor / STEP_PARTS,
        "lacks_kernel": bool(row.flags & progress_table.LACKS_KERNEL),
        "has_checkpoint": bool(row.flags & HAS_FOLDER),
        "saved_progress": row.saved_progress or None,
        "since_save_s": (row.since_save_ms + heard.age_ms) / 1000 if row.saved_progress else None,
        "error": row.error or None,
        "bytes_sent": row.bytes_sent,
        "bytes_received": row.bytes_received,
        "downloads": row.downloads,
        "refusals": row.refusals,
        "age_s": heard.age_ms / 1000,
    }


def _cells_of(member: dict[str, Any]) -> tuple[str, ...]:
    if member["role"] == Role.WATCH:
        return member["address"], "watches", *["-"] * (len(TITLES) - TEXT_COLUMNS)
    roles = {
        "leader": member["is_leader"],
        "hub": member["is_hub"],
        "client": member["has_data"] and not member["is_hub"],
        "no data": not member["has_data"],
        "dials out": not member["is_reachable"],
        "finished": member["has_finished"],
    }
    since = member["since_average_s"]
    return (
        member["address"],
        ", ".join(role for role, holds in roles.items() if holds),
        f"{member['steps']:,}" if member["has_data"] else "-",
        f"{member['steps_per_s']:.1f}" if member["has_data"] else "-",
        "never" if since is None else f"{since:.1f} s ago",
        f"{member['bytes_sent'] / 1e6:,.1f}",
        f"{member['bytes_received'] / 1e6:,.1f}",
        "-" if member["interval_steps"] is None else f"{member['interval_steps']:.1f}",
        "-" if member["age_steps"] is None else f"{member['age_steps']:.1f}",
        member["precision"] or "-",
        member["limit"] or "-",
        f"{member['step_factor']:.2f}" if member["has_data"] else "-",
    )


def _saves_of(member: dict[str, Any]) -> str:
    last = "has not saved yet"
    if member["saved_progress"] is not None:
        last = f"saved {member['saved_progress']:,} steps {member['since_save_s']:.0f} s ago"
    error = f", and cannot save: {member['error']}" if member["error"] else ""
    return f"{member['address']} {last}{error}"


def _line(cells: tuple[str, ...], widths: list[int]) -> str:
    return "  ".join(
        cell.ljust(width) if column < TEXT_COLUMNS else cell.rjust(width)
        for column, (cell, width) in enumerate(zip(cells, widths, strict=True))
    )


class Inquiry:
    """Asks one member for the status, and neither listens nor joins. Raises UsageError."""

    def __init__(self, address: str, key: Any):
        self._address = str(address_in("ADDRESS", address))
        self._transport = TcpTransport(listen=None, join=[address], key=key, largest=LONGEST_HEAD)
        self._state: State | None = None

    def ask(self, timeout_s: float) -> TeamStatus:
        """Raises ConnectionError without an answer."""
        deadline = time.monotonic() + timeout_s
        question = serialize(Envelope(Header(self._transport.address, NO_SCHEMA), StatusRequest()))
        while self._transport.receive() is not None:  # late answers to earlier questions
            pass
        again = 0.0
        while (now := time.monotonic()) < deadline:
            self._note_changes()
            self._check_refusals()
            if now >= again:
                again = now + RETRY_AFTER_S
                for seed in self._transport.seeds:
                    self._transport.send(seed, question, SMALL)
            self._transport.wait(REPLY_POLL_S)
            if (data := self._transport.receive()) is not None:
                return self._status_in(data)
        why = self._why_silent()
        self._hang_up()
        raise ConnectionError(f"{self._address} has not answered within {timeout_s:g} s: {why}")

    def _note_changes(self) -> None:
        for _, state in self._transport.changes():
            if state is State.UP or self._state is not State.REFUSED:
                self._state = state

    def _check_refusals(self) -> None:
        """Raise ConnectionError if either end has refused the other's certificate."""
        for event in self._transport.access_events():
            if event.kind is Access.REFUSED:
                self._hang_up()
                raise ConnectionError(event.text)

    def _hang_up(self) -> None:
        """Close the connection, so that unanswered questions do not pile up."""
        self._state = None
        for seed in self._transport.seeds:
            self._transport.forget(seed)

    def _why_silent(self) -> str:
        if self._transport.unknown:
            return "this host is not known"
        if self._state is State.UP:
            return f"it is busy, or {description.OTHER_PROTOCOL}"
        return self._state.value if self._state else "check the address and the firewalls"

    def _status_in(self, data: Any) -> TeamStatus:
        try:
            header, reply = deserialize(data)
            if not isinstance(reply, StatusReply) or reply.protocol != description.PROTOCOL:
                raise ValueError(description.OTHER_PROTOCOL)
            progress, rows = progress_table.parse(reply.progress_table)
            accesses = access_log.parse(reply.access_log)
        except WireError, ValueError:
            raise UsageError("ADDRESS", self._address, description.OTHER_PROTOCOL) from None
        sender = description.printable(header.sender)
        has_ended = header.schema_hash == NO_SCHEMA and header.team != 0  # stages/interlude.py
        figures = header.progress if has_ended else progress, header.round
        present = progress_table.present(rows)
        return status_of(sender, *figures, present, accesses, header.stage, has_ended)

    def close(self) -> None:
        self._hang_up()
        self._transport.close()
