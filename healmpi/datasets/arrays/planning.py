"""Infers the plan for a source of arrays."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.datasets.arrays import inputs, targets, tokens
from healmpi.datasets.arrays.named import NamedArrays, Part, titles_of
from healmpi.datasets.assembly import have_targets
from healmpi.datasets.columns import OWNER, X, Y
from healmpi.datasets.phrases import left_out
from healmpi.datasets.plan import Coding, Owners, Plan, Planned
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import UserFiles, in_order
from healmpi.settings import plural


def planned(reading: Reading, source: NamedArrays, channels: str, heading: str = "") -> Planned:
    """The plan, and the arrays in the shapes that it needs. Raises UsageError.

    - channels: as `data.channels`
    - heading: the start of the description; '': the names of the arrays
    """
    for part in source.parts:
        inputs.check_shape(reading, part)
    parts, owners = _owners(reading, source.parts, source.files)
    has_channels_last = inputs.has_channels_last(reading, parts[0], channels)
    parts = inputs.shaped(reading, parts, has_channels_last)
    parts = targets.shaped(reading, parts)
    predicted = targets.planned(reading, parts)
    used = [
        part._replace(columns=part.columns.only(have_targets(predicted, part.columns)))
        for part in parts
    ]

    are_tokens = inputs.are_tokens(reading, parts)
    left = list(source.left)
    notes = list(source.files.notes)
    if are_tokens:
        notes.append(
            tokens.unused_note([name for name in left if name not in reading.settings.drop])
        )
    else:
        left += [part.titles[name] for part in source.parts for name in part.extras]
    if unlabelled := _size(parts) - _size(used):
        left.append(f"{plural(unlabelled, 'sample')} without a target")

    plan = Plan(
        inputs=inputs.planned(reading, used),
        targets=predicted,
        split=reading.settings.test_fraction if len(parts) == 1 else None,
        owners=owners,
        description=(
            heading or _heading(source.parts, are_tokens),
            "channels last" if has_channels_last else "",
            left_out(left),
        ),
        notes=tuple(notes),
    )
    return Planned(plan, [part.columns for part in parts])


def _size(parts: Sequence[Part]) -> int:
    return sum(len(part.columns) for part in parts)


def _heading(parts: Sequence[Part], are_tokens: bool) -> str:
    samples = titles_of(parts, X)
    if are_tokens and parts[0].extras:
        samples += f", with {', '.join(parts[0].extras)}"
    return f"samples: {samples}; labels: {titles_of(parts, Y)}"


def _owners(
    reading: Reading, parts: Sequence[Part], files: UserFiles
) -> tuple[Sequence[Part], Owners | None]:
    """The owners of files, or those in an array, which becomes one of texts."""
    if files.owners:
        coding = Coding.counting(OWNER, range(len(files.owners)))
        return parts, Owners(coding, files.owners, files.file_order(reading))
    if OWNER not in parts[0].columns:
        return parts, None
    parts = [_with_named_owners(reading, part) if OWNER in part.columns else part for part in parts]
    owned = (part.columns.only(~part.columns.are_public()) for part in parts)
    cells = np.concatenate([columns[OWNER] for columns in owned if OWNER in columns])
    names = tuple(sorted(np.unique(cells).tolist(), key=in_order))
    return parts, Owners(Coding.counting(OWNER, names), names)


def _with_named_owners(reading: Reading, part: Part) -> Part:
    owners = part.columns[OWNER]
    reading.require(
        owners.shape == (len(part.x),),
        f"expected an owner for each of {len(part.x)} samples; {part.titles[OWNER]} has the shape {owners.shape}",
    )
    return part.adding({OWNER: owners.astype(str)})
