"""Describes the events of a node in a tick."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import numpy as np
from transcripts.watching import Moment, Names

from healmpi.algorithms.allreduce import quorum
from healmpi.algorithms.bitmaps import ids_in
from healmpi.algorithms.butterfly import coordinator
from healmpi.algorithms.heal.agreement import read_commit
from healmpi.algorithms.heal_fast.notes import QUEUED, Receipt, receipt_in
from healmpi.messages import Commitment, Message, numbered
from healmpi.node import (
    EnterGroup,
    GroupAbandoned,
    GroupAveraged,
    GroupReport,
    Step,
    Train,
    Trained,
)
from healmpi.overlay.newscast import IDS
from healmpi.overlay.roster.leader import Roster

OWN = "\0"
"""Placeholder for the node's id in the names of its models, since several nodes can share a
line.
"""

COPIED = (*quorum.KINDS, *coordinator.KINDS)

SHOWN_ONCE = ("group_propose", "group_commit", "join", "news_request", "news_reply")
"""Message kinds whose content is shown only where they are sent."""


def ids(numbers: Iterable[int]) -> str:
    """Return ids as text, with ranges for three or more: '0 2-5 7'."""
    runs: list[list[int]] = []
    for number in numbers:
        if runs and runs[-1][-1] + 1 == number:
            runs[-1].append(number)
        else:
            runs.append([number])
    return (
        " ".join(f"{run[0]}-{run[-1]}" if len(run) > 2 else " ".join(map(str, run)) for run in runs)
        or "none"
    )


def _group(group: EnterGroup | Commitment) -> str:
    reused = " (reused)" if group.reused else ""
    return f"group {group.epoch}{reused} of {ids(group.members)}, weights {' '.join(map(str, group.weights))}"


def _note(message: Message) -> str:
    return "a slice is queued" if message.number == QUEUED else f"has version {message.payload[2]}"


def _version(message: Message) -> str:
    receipt = Receipt.of(receipt_in(message))
    return f"version {receipt.version} with {ids(sorted(receipt.all_marks()))}"


class Wording:
    """Describes the events of a node in a cycle.

    - names: names of models.
    - quiet: message kinds that are only counted.
    - view: the node's view at the start of the cycle.
    - asked: nodes that it has asked for their views.
    - number: meaning of the number that is sent with a model.
    """

    def __init__(
        self,
        node: int,
        names: Names,
        quiet: frozenset[str],
        view: Sequence[int],
        asked: Sequence[int],
        number: str = "of age",
    ):
        self._node, self._names, self._quiet, self._view, self._asked = (
            node,
            names,
            quiet,
            view,
            asked,
        )
        self._number = number

    def model(self, vector: np.ndarray | None) -> str:
        """Return the name of a model, with OWN instead of the node's id."""
        name = self._names.of(vector)
        own = f"{self._node}."
        return (
            f"{name[0]}{OWN}.{name[1:].removeprefix(own)}"
            if name[1:].startswith(own) and name[0] in "mae"
            else name
        )

    def phrases(self, moment: Moment) -> Iterator[str]:
        for event in moment.received:
            if isinstance(event, Step):
                yield from self._received(event.messages)
            elif isinstance(event, GroupAveraged):
                yield f"<- group {event.epoch} averaged: {self.model(event.vector)}"
            elif isinstance(event, GroupAbandoned):
                yield f"<- group {event.epoch} abandoned"
        yield from self._not_received(moment.missing)
        for name, how in moment.made:
            yield f"{name[0]}{OWN}.{name.partition('.')[2]} = {how}"
        trained = [event.model for event in moment.received if isinstance(event, Trained)]
        actions = moment.left if moment.received else []
        for action in actions:
            if isinstance(action, Train):
                yield f"trains {self.model(action.model)}" + (
                    f" to {self.model(trained[0])}" if trained else ""
                )
            elif isinstance(action, EnterGroup):
                yield f"enters {_group(action)}, with {self.model(action.vector)}"
            elif isinstance(action, GroupReport):
                yield f"records attempt {action.attempt}, coordinator {action.coordinator}: {action.outcome}, weight {action.weight}"
        yield from self._sent([action for action in actions if isinstance(action, Message)], "->")
        yield from (
            f"DOES NOT ENTER {_group(action)}"
            for action in moment.stopped
            if isinstance(action, EnterGroup)
        )
        yield from self._sent(
            [action for action in moment.stopped if isinstance(action, Message)], "NOT SENT ->"
        )

    def _loud(self, messages: Iterable[Message]) -> list[Message]:
        loud = [message for message in messages if numbered(message.kind).name not in self._quiet]
        # Copies of these are shown once.
        return list({one[:3] if one.kind in COPIED else id(one): one for one in loud}.values())

    def _sent(self, messages: list[Message], arrow: str) -> Iterator[str]:
        targets: dict[tuple[str, str], list[int]] = {}
        for message in self._loud(messages):
            targets.setdefault((numbered(message.kind).name, self._content(message)), []).append(
                message.target
            )
        for (kind, content), found in targets.items():
            yield f"{arrow} {kind} to {ids(found)}" + (f": {content}" if content else "")

    def _received(self, messages: Iterable[Message]) -> Iterator[str]:
        for kind, found in self._by_kind(messages).items():
            contents = (
                [self._content(message) for message in found] if kind not in SHOWN_ONCE else [""]
            )
            shown = contents[:1] if len(set(contents)) == 1 else contents
            text = self._tally(found) if kind == "cache_reply" else ", ".join(shown)
            yield f"<- {kind} from {ids(message.source for message in found)}" + (
                f": {text}" if text else ""
            )

    def _not_received(self, messages: list[Message]) -> Iterator[str]:
        for kind, found in self._by_kind(messages).items():
            yield f"NOT RECEIVED <- {kind} from {ids(message.source for message in found)}"

    def _by_kind(self, messages: Iterable[Message]) -> dict[str, list[Message]]:
        found: dict[str, list[Message]] = {}
        for message in self._loud(messages):
            found.setdefault(numbered(message.kind).name, []).append(message)
        return found

    def _content(self, message: Message) -> str:
        kind, payload, number = numbered(message.kind).name, message.payload, message.number
        if kind == "group_commit":
            return _group(read_commit(message))
        if kind == "join":
            return f"group {number // 2} of {ids(max(one, ~one) for one in payload)}"
        if kind == "ready":
            return f"attempt {payload[0]}"
        if kind == "group_propose":
            return f"attempt {number}"
        if kind == "group_promise":
            return f"weight {number}"
        if kind in ("news_request", "news_reply"):
            return " ".join(f"{entry & IDS}@{entry >> 20}" for entry in payload)
        if kind == "member_status":
            return ("reducing", "idle", "training", "ready")[payload[0]]
        if kind == "member_group":
            return ids(ids_in(payload[: len(payload) // 2]))
        if kind in ("slice", "slice_part", "slice_mean"):
            return self.model(payload)
        if kind == "global_slice":
            return _version(message)
        if kind == "slice_request":
            return _note(message)
        if kind == "roster":
            hubs = Roster.of(payload).hubs
            return f"hubs {ids(hubs)}" if hubs else "nothing new"
        if kind == "claim":
            return f"{payload[1]} leads since {payload[0]}"
        if kind == "pulse" or kind.startswith("probe_"):
            return ""
        if isinstance(payload, tuple):
            return f"({ids(payload)})"
        return (
            ""
            if payload is None
            else self.model(payload) + (f" {self._number} {number}" if number else "")
        )

    def _tally(self, replies: Sequence[Message]) -> str:
        """Return how often each id occurs in the received views, sorted by frequency and id."""
        views = [message.payload for message in replies]
        views += [self._view] if self._node in self._view else []
        silent = set(self._asked) - {message.source for message in replies}
        counts = Counter(other for view in views for other in view if other not in silent)
        text = " ".join(
            f"{other}x{count}"
            for other, count in sorted(counts.items(), key=lambda item: (-item[1], item[0]))
        )
        own = "including its own view: " if self._node in self._view else ""
        return f"{own}{text}" + (f"; no answer from {ids(sorted(silent))}" if silent else "")
