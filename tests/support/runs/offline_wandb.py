"""Reads what an offline run of W&B has stored."""

from __future__ import annotations

import json
from pathlib import Path


def wandb_history(file: Path) -> list[dict[str, float]]:
    """Return the logged rows of an offline run of W&B.

    The file has a header of 7 bytes, then blocks of 32 KiB as in LevelDB's logs. A record has a
    checksum (4 bytes), a length (2) and a kind (1), then a protobuf message.
    """
    from wandb.proto.wandb_internal_pb2 import Record

    data, at, rows = file.read_bytes(), 7, []
    assert data.startswith(b":W&B") and len(data) < 32768
    while at < len(data):
        end = at + 7 + int.from_bytes(data[at + 4 : at + 6], "little")
        items, at = Record.FromString(data[at + 7 : end]).history.item, end
        if items:
            rows.append({one.key or one.nested_key[0]: json.loads(one.value_json) for one in items})
    return rows
