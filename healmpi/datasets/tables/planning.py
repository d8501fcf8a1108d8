"""Infers the plan for a table, whether its samples are features, sentences or whole arrays.

Each decision is taken on the rows that the earlier ones leave: first owners and parts, then the
columns that are used, then gaps, and last the classes and the types.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from healmpi.datasets.formats.options import FILL
from healmpi.datasets.phrases import left_out
from healmpi.datasets.plan import (
    NONE,
    TEST,
    Classes,
    Coding,
    Gaps,
    Inputs,
    OneHot,
    Owners,
    Plan,
    Planned,
    Sentences,
    Targets,
)
from healmpi.datasets.tables import (
    assignment,
    description,
    feature_types,
    lost_lines,
    selection,
    targets,
    whole_samples,
)
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.whole_samples import WholeColumns
from healmpi.settings import plural


def planned(samples: Samples, whole: WholeColumns | None) -> Planned:
    """The plan, and all rows. whole: the samples, if one column has them. Raises UsageError."""
    if whole is None:
        lost_lines.refuse_others_than_samples(samples)
    planner = _Planner(samples)
    if whole is not None:
        plan = planner.with_whole_samples(whole)
    elif samples.layout.sentences:
        plan = planner.with_sentences()
    else:
        plan = planner.with_features()
    notes = (*plan.notes, *whole_samples.notes_on_options(samples.settings, whole))
    return Planned(replace(plan, notes=notes), [replace(samples.columns, rows=None)])


def _check_partitions(samples: Samples, owners: Owners) -> None:
    """Node i must get Flower's partition i, so none may be empty."""
    sizes = samples.spread.sizes(owners.coding.numbers_in(samples.columns), len(owners.names))
    smallest = owners.names[sizes.argmin()]
    samples.reading.require(
        sizes.all(), f"expected usable samples in each partition; {smallest} has none"
    )


class _Planner:
    """The steps that all shapes of samples share, and what they have to tell the user."""

    def __init__(self, samples: Samples):
        self._samples = samples
        self._split = assignment.split(samples)
        self._owners = assignment.owners(samples)
        assignment.check_other_columns(samples)
        # Columns are removed before samples, so that an empty column does not remove all samples.
        self._useless = selection.useless(samples)
        self._required: list[int] = []
        self._notes = [*samples.files.notes, *samples.table.notes]
        self._left = [*samples.layout.left, *samples.files.left]
        self._left += [
            f"{samples.layout.title(place)} {reason}" for place, reason in self._useless.items()
        ]
        if samples.comments:
            self._left.append(plural(samples.comments, "comment line"))

    def with_features(self) -> Plan:
        samples = self._samples
        places = [place for place in samples.layout.features if place not in self._useless]
        if not places:
            has_texts = selection.ALL_DIFFERENT in self._useless.values()
            advice = "; data.text names a column of texts" if has_texts else ""
            raise samples.settings.unusable(
                f"no feature column remains; {left_out(self._left)}{advice}"
            )
        self._notes += description.notes_on_columns(samples, self._useless)
        fills = samples.settings.gaps == FILL
        self._choose_rows(required=[] if fills else places)
        filled = feature_types.name_gaps(samples, places) if fills else 0

        predicted = targets.planned(samples, places)
        if isinstance(predicted, OneHot):
            places = [place for place in places if place not in predicted.columns]
        elif isinstance(predicted, Classes):
            copies = targets.copies(samples, places, predicted)
            self._left += [
                f"{samples.layout.title(place)} with a copy of the labels" for place in copies
            ]
            places = [place for place in places if place not in copies]
        features = feature_types.planned(samples, places)
        phrases = [
            *description.of_labels(samples, predicted),
            *description.of_features(samples, features),
        ]
        return self._plan(features, predicted, phrases, filled)

    def with_sentences(self) -> Plan:
        samples = self._samples
        places = samples.layout.sentences
        self._notes += description.notes_on_columns(samples, self._useless)
        self._require(places, "without a text")
        self._choose_rows()
        predicted = targets.planned(samples, features=[])
        text = f"text: {' and '.join(map(samples.layout.title, places))}"
        return self._plan(
            Sentences(places), predicted, [*description.of_labels(samples, predicted), text]
        )

    def with_whole_samples(self, whole: WholeColumns) -> Plan:
        samples = self._samples
        if self._owners is not None:
            self._owners = whole_samples.owners_of(samples, self._owners)
        self._require(whole_samples.mark_gaps(samples, whole), "with empty cells")
        self._choose_rows()
        inputs, predicted, phrases, without_target = whole_samples.planned(
            samples, whole, self._split
        )
        self._leave_out(without_target, "without a target")
        self._notes.append(whole_samples.unused_note(samples, whole))
        return self._plan(inputs, predicted, phrases)

    def _choose_rows(self, required: Sequence[int] = ()) -> None:
        """Keep the rows that have an owner, a part, their labels and the required features."""
        samples = self._samples
        if self._owners is not None:
            lacks_owner = self._owners.coding.numbers_in(samples.columns) == NONE
            self._leave_out(lacks_owner & ~samples.columns.are_public(), "without an owner")
        if isinstance(self._split, Coding):
            lacks_part = self._split.numbers_in(samples.columns) == NONE
            self._leave_out(lacks_part, "in neither the training nor the test part")

        self._required += [*required, *samples.layout.labels]
        is_labelled = samples.columns.are_filled(samples.layout.labels)
        is_complete = selection.complete_rows(samples, required, is_labelled)
        self._notes += description.notes_on_gaps(samples, self._owners, is_labelled, is_complete)
        self._leave_out(~is_labelled, "without a label")
        self._leave_out(~is_complete[is_labelled], "with empty cells")
        self._check_remaining()
        if self._owners is not None and samples.settings.partitioner:
            _check_partitions(samples, self._owners)

    def _require(self, places: Sequence[int], otherwise: str) -> None:
        self._required += places
        self._leave_out(~self._samples.columns.are_filled(places), otherwise)

    def _leave_out(self, is_left: np.ndarray, reason: str) -> None:
        if count := self._samples.spread.count(is_left):
            self._left.append(f"{plural(count, 'sample')} {reason}")
            self._samples.keep(~is_left)

    def _check_remaining(self) -> None:
        samples = self._samples
        count = samples.spread.size()
        samples.settings.require(
            count > 1,
            f"{plural(count, 'sample')} left; at least 2 are needed; {left_out(self._left)}",
        )
        if isinstance(self._split, Coding):
            tested = samples.spread.count(self._split.numbers_in(samples.columns) == TEST)
            samples.settings.require(
                0 < tested < count, "the training part or the test part has no samples"
            )

    def _plan(
        self, inputs: Inputs, predicted: Targets | None, phrases: Sequence[str], filled: int = 0
    ) -> Plan:
        layout = self._samples.layout
        if layout.guess and not isinstance(predicted, OneHot):
            self._notes.insert(0, f"the labels are {layout.title(layout.label)}: {layout.guess}")
        return Plan(
            inputs=inputs,
            targets=predicted,
            split=self._split,
            owners=self._owners,
            gaps=Gaps(tuple(self._required), are_filled=filled > 0),
            description=(
                *phrases,
                description.of_marks(self._samples),
                f"{plural(filled, 'gap')} filled" if filled else "",
                left_out(self._left),
            ),
            notes=tuple(self._notes),
        )
