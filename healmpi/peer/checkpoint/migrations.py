"""Gives what earlier releases have saved today's form. No other code knows what they lacked.

docs/formats.md says what that means for a team that continues.
"""

import hashlib
import json
from typing import Any

from healmpi.files.stored_options import RENAMED_VALUES
from healmpi.learning.privacy.options import NONE
from healmpi.peer.options import Plan
from healmpi.peer.protocol.description import KINDS_NAME, PROTOCOL_NAME, Description, described
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.snapshot import Snapshot

Fields = dict[str, Any]


def migrated_head(fields: Fields) -> Fields:
    """The fields of head.json. They are checked afterwards."""
    # Up to healmpi 0.4.0, the moves of a team were plain means.
    fields = {"key": "", "keeps_mean": True} | with_global_step(fields)
    if fields.get("version") == 1:  # a training is known only by its origin
        digest = hashlib.sha256(json.dumps(fields.get("origin")).encode()).hexdigest()
        training = int(digest[:12], 16)
        fields |= {"training": training, "history": [[training, fields.get("progress")]]}
    match fields:
        case {"terms": {"options": {"rule": dict(rule)}}}:
            rule.pop("keeps_slices", None)  # up to 0.6.0, an option without an effect
    return fields


def with_global_step(fields: Fields) -> Fields:
    """A head, the state of a callback or a site's position. Up to 0.5.0, `progress` was the step."""
    return {"global_step": fields.get("progress")} | fields


def migrated_position(fields: Fields) -> Fields:
    """A site's position. Up to 0.6.0, each epoch was seeded, and sites compared nothing."""
    lacking = {"generators": "", "plan": 0, "team_end": 0, "marks": ""}
    return lacking | without_phases(with_global_step(fields))


def without_phases(fields: Fields) -> Fields:
    """A position or the state of a callback. Up to 0.6.0, their counts ran on over all trainings."""
    start = fields.get("phase_start")
    counts = {name: fields.get(name) for name in ("progress", "global_step")}
    if not all(isinstance(count, int) for count in (start, *counts.values())):
        return fields
    return fields | {name: max(0, count - start) for name, count in counts.items()}  # type: ignore[operator]


def in_first_training(position: Any, epochs: int | None) -> Any:
    """The position in a team's checkpoint, for a training that ends after so many epochs.

    Up to 0.6.0, it could be that of a later training. The first one has then made all its epochs.
    """
    if isinstance(position, dict) and position.get("phase"):
        return position | {"epoch": epochs or 0, "batches": 0}
    return position


def migrated_for_hub(saved: Snapshot, plan: Plan) -> Snapshot:
    """A checkpoint as peers of this release describe and cut it. A peer has its own model for that."""
    schema = saved.schema
    schema = schema._replace(description=renewed(schema.description, plan) | schema.of_model)
    if schema.options.get("privacy", {}).get("unit", NONE) != NONE:  # its model is one fragment
        return saved._replace(schema=schema)
    layout = Layout.of(schema.size, schema.buffers, {})
    return saved._replace(
        schema=schema._replace(fragments=len(layout.fragments)),
        fragments=layout.cut_anew(saved.fragments),
        momentum=layout.cut_anew(saved.momentum) if saved.momentum else [],
    )


def renewed(saved: Description, plan: Plan) -> Description:
    """A description that any release has saved, with the entries and protocol of this release."""
    present = described(plan)
    kept = present.keys() - {PROTOCOL_NAME, KINDS_NAME}
    description = present | {name: text for name, text in saved.items() if name in kept}
    for option, (earlier, today) in RENAMED_VALUES.items():
        if description.get(option) == json.dumps(earlier):
            description[option] = json.dumps(today)
    return description
