"""Converts the states and messages of `heal-fast` from format 7, in which receipts travelled alone.

Answers that were under way count as lost. So do changes with buffers, which lacked their share.
Their clients send them again.
"""

from typing import Any

from healmpi.algorithms.heal_fast import notes
from healmpi.messages import Message
from healmpi.node import NEVER

State = dict[str, Any]

COMPLETENESS = 5
"""At this place a receipt said whether it named all clients."""


def is_exchange(state: State) -> bool:
    return {"copy", "probes"} <= state["parts"].keys()


def convert_exchange(exchange: State) -> None:
    """Convert in place. One that comes from format 6 has only some of the attributes."""
    own = exchange["own"]
    parts = exchange["parts"]
    for name in ("_is_strict", "keeps_own", "lag", "_receipts", "_slices"):
        own.pop(name, None)
    own["_newcomers"] = set()
    own["_queued"] = {}
    own["_arrived"] = [(_receipt(ids), values) for ids, values in own.get("_arrived", ())]
    parts["probes"]["own"].pop("patience", None)
    if receipts := parts["copy"]["parts"].get("_receipts"):
        receipts["own"]["_values"] = [ids and _receipt(ids) for ids in receipts["own"]["_values"]]
    if "_hub" in parts:
        _convert_hub(parts["_hub"]["own"])


def _receipt(ids: tuple[int, ...]) -> tuple[int, ...]:
    return ids[:COMPLETENESS] + ids[COMPLETENESS + 1 :]


def _convert_hub(hub: State) -> None:
    del hub["_is_complete"]
    has_buffers = hub["_trained"] < len(hub["_values"])
    if has_buffers:
        hub["_parts"] = {}
        hub["_answers_at"] = NEVER


def converted(message: Message) -> Message:
    """A slice without a receipt is ignored. A receipt alone says that a slice is under way."""
    return message._replace(number=0) if message.kind == notes.GLOBAL_SLICE else message
