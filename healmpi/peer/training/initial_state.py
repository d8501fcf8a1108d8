"""Describes the user's model to the protocol, and fits a checkpoint to that model."""

import logging
import operator
from typing import Any

import numpy as np

from healmpi.learning.privacy.options import NONE
from healmpi.peer.options import Plan
from healmpi.peer.protocol import records
from healmpi.peer.protocol.description import FIRST_STAGE, StageId, described, differences
from healmpi.peer.protocol.layout import LARGEST_FRAGMENT, Layout
from healmpi.peer.protocol.model_info import ModelInfo, frozen_differences
from healmpi.peer.protocol.origin import origin_of
from healmpi.peer.protocol.schema import LARGEST, Schema
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried.labels import label_digests
from healmpi.peer.training.model.carried.pretrained import configs_of
from healmpi.peer.training.model.vector.plain_names import listed
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


def steps_in(steps: Any, argument: str = "progress") -> int | None:
    """The argument `progress` or `global_step` of `Peer` as a plain number. Raises UsageError."""
    if steps is None:
        return None
    return count_in(argument, steps, "the whole number of steps that the model has had")


def count_in(argument: str, value: Any, expected: str, least: int = 0) -> int:
    """Any integer, also of numpy or torch, as a plain one. Raises UsageError."""
    try:
        count = -1 if isinstance(value, bool) else operator.index(value)
    except TypeError:
        count = -1
    if not least <= count <= LARGEST:
        raise UsageError(argument, value, f"expected {expected}, from {least} to {LARGEST}")
    return count


def model_info_of(model: BorrowedModel, plan: Plan, stage: StageId = FIRST_STAGE) -> ModelInfo:
    """What the protocol, which has no torch, must know of the model. Raises UsageError."""
    count = None if plan.has_fragments else 1
    layout = Layout.of(model.size, model.buffers, model.places, count)
    if layout.longest > LARGEST_FRAGMENT:
        why = f"it has {layout.size} trained values, and the limit is {LARGEST_FRAGMENT}"
        raise UsageError("model", type(model.module).__name__, f"{why} with these options")
    schema = Schema(
        description=described(plan, stage) | model.description(),
        options=dict(plan.table),
        shapes={name: [*shape] for name, (*_, shape) in model.places.items()},
        tied=_tied_names(model),
        buffers=model.buffers,
        most_carried=model.most_carried,
        fragments=len(layout.fragments),
    )
    own = ModelInfo(layout, schema, plan.has_momentum, configs=configs_of(model.names().layers[""]))
    captured = model.captured
    captured.renew(model)
    labels = label_digests(model.names(), plan.config.model.local)
    if plan.config.privacy.unit == NONE:
        return own._replace(
            frozen_digests=lambda: labels | captured.frozen_digests(),
            carried=captured.carried,
            carried_digests=captured.carried_digests,
        )
    # What the loop changes later has no noise, and named records may hold ranges of the data.
    digests = labels | captured.frozen_digests()
    _, numbered = records.split(captured.carried())
    return own._replace(
        frozen_digests=lambda: digests,
        carried=lambda: numbered,
        carried_digests=lambda: _withhold_digests(model),
    )


def _withhold_digests(model: BorrowedModel) -> dict[str, str]:
    """A private peer's digests of its carried state: none. Warns of what the team lacks."""
    named, _ = records.split(model.captured.carried())
    if changed := [name for name, record in named.items() if record.kind == records.CHANGED]:
        LOG.warning(
            "not shared with the team or its checkpoints: %s, since the changes have no noise. "
            "If that is meant, use model.local",
            listed(changed),
        )
    return {}


def _tied_names(model: BorrowedModel) -> dict[str, str]:
    tensors = model.names().tensors
    placed = {id(tensor): name for name, tensor in tensors.items() if name in model.places}
    return {
        name: placed[id(tensor)]
        for name, tensor in tensors.items()
        if id(tensor) in placed and name not in model.places
    }


def state_of(
    model: BorrowedModel, own: ModelInfo, steps: int, global_step: int | None = None
) -> Snapshot:
    """A snapshot of the user's model.

    - steps, global_step: its `Peer.progress` and `Peer.global_step`. By default they are equal
    """
    fragments = [model.read(span) for span in own.layout.fragments]
    origin = origin_of(own.layout, fragments)
    return Snapshot(
        schema=own.schema,
        progress=steps,
        round=0,
        fragments=fragments,
        momentum=_no_momentum(own),
        carried=b"",
        digests={},
        origin=origin,
        global_step=steps if global_step is None else global_step,
    )


def misfit(saved: Snapshot, own: ModelInfo) -> str:
    """Why a checkpoint is not one of this model, or ''. It needs only the checkpoint's head."""
    own_shapes = own.schema.of_model
    saved_shapes = saved.schema.of_model
    if [*own_shapes.items()] != [*saved_shapes.items()]:
        return differences(own_shapes, saved_shapes)
    return frozen_differences(own.frozen_digests(), saved.digests)


def adapted(saved: Snapshot, own: ModelInfo) -> Snapshot:
    """A checkpoint with the fragments and the outer optimizer of the present options."""
    keeps_momentum = own.has_momentum and len(saved.momentum) > 0
    return saved._replace(
        schema=own.schema,
        fragments=own.layout.cut_anew(saved.fragments),
        momentum=own.layout.cut_anew(saved.momentum) if keeps_momentum else _no_momentum(own),
    )


def _no_momentum(own: ModelInfo) -> list[np.ndarray]:
    if not own.has_momentum:
        return []
    return [np.zeros(stop - start, np.float32) for start, stop in own.layout.fragments]
