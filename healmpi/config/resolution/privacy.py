"""Refuses what would void the guarantee of `privacy.unit`, and names what it does not cover.

Only a training's result has noise. So the samples must reach messages in no other way: not through
scaling, and not through their number.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from healmpi.config.catalogue import Chosen
from healmpi.config.protocol.checks import check_privacy, divided_by_steps
from healmpi.config.resolution.draft import Draft
from healmpi.config.sections import LOCKSTEP, UNSCALED
from healmpi.datasets.data import Dataset
from healmpi.datasets.formats.tables import TableData
from healmpi.files.stored_options import PUBLIC_DATA, has_open_noise
from healmpi.learning.privacy.accounting import noise_for, require_opacus
from healmpi.learning.privacy.options import NODE, NONE, SAMPLE, SYSTEM
from healmpi.learning.tasks.regression import Regression
from healmpi.settings import UsageError, table_of

SEEDED = (
    "this run is a simulation of privacy: its noise follows from run.seed, which every rank knows "
    "and the results contain; privacy.randomness = 'system' keeps the noise secret"
)
SECRET = (
    "noise and batches come from the operating system, so the same seed gives other results each "
    "time; if this run is killed and then resumed, epsilon does not cover the first attempt at the "
    "cycles that it repeats"
)
NOT_PRIVATE = (
    "losses, scores and label counts in the results have no noise and are not private, nor are "
    "checkpoints"
)


def resolve_randomness(draft: Draft) -> None:
    """Keep the noise secret if the samples are the user's. With `data.local` it is so anyway."""
    if has_open_noise({title: table_of(draft.sections[title]) for title in ("privacy", "data")}):
        draft.set("privacy", randomness=SYSTEM)


def check_options(draft: Draft, chosen: Chosen) -> None:
    """Raise UsageError for options that contradict `privacy`."""
    check_privacy(draft, chosen, chosen.learner.plain_rate(chosen.task))
    unit = draft.sections["privacy"].unit
    if unit != NONE and _scales_targets(chosen) and not _is_public(chosen):
        why = "mean and deviation of the private targets would enter every model without noise"
        allowed = f"expected false with privacy.unit = {unit!r}; {why}"
        raise UsageError("task.scale_targets", True, allowed)


def check_run(sections: Mapping[str, Any]) -> None:
    """Raise UsageError if a private run cannot start. Its results open without these checks."""
    privacy, run = sections["privacy"], sections["run"]
    if privacy.unit != NONE:
        require_opacus(privacy)
    if privacy.unit == NODE:
        _check_delta(privacy, run.nodes, "nodes")
        noise_for(privacy, 1.0, privacy.trainings or max(1, run.cycles))


def check_data(
    sections: Mapping[str, Any], chosen: Chosen, data: Dataset, parts: Sequence[np.ndarray]
) -> list[str]:
    """Raise UsageError if the data void the guarantee. Returns the remarks of a private run.

    - parts: indices of the training samples of each node
    """
    privacy = sections["privacy"]
    if privacy.unit == NONE:
        return []
    if privacy.unit == SAMPLE:
        _check_delta(privacy, data.sizes[0], "training samples")
    partition = chosen.choices["partition"]
    if partition.own and np.bincount(np.concatenate(parts)).max() > 1:
        why = "since each copy spends an epsilon of its own"
        raise partition.refusal(f"with privacy.unit it must assign no sample twice, {why}")
    if not _is_public(chosen):
        if data.train_gaps is not None:
            why = "means of the private samples would fill the gaps of others, without noise"
            allowed = f"expected 'drop' with privacy.unit = {privacy.unit!r}; {why}"
            raise UsageError("data.gaps", sections["data"].gaps, allowed)
        # Pixels from 0 to 255 cannot be learnt from unscaled, so they only get a remark.
        if _is_scaled_by_samples(chosen, data) and data.train_x.dtype != np.uint8:
            raise sections["data"].refusal(
                "scaling",
                f"expected {UNSCALED!r} with privacy.unit = {privacy.unit!r}; mean and deviation of "
                "the private samples would enter every model without noise. Scale the features "
                "beforehand with constants, such as their known ranges",
            )
    remarks = (
        SEEDED if privacy.is_seeded(chosen.local is not None) else SECRET,
        NOT_PRIVATE,
        *_on_data(chosen, data, privacy.unit),
        *_on_rules(sections, chosen),
    )
    return [f"privacy: {remark}" for remark in remarks]


def _check_delta(privacy: Any, units: int, name: str) -> None:
    if privacy.delta * units >= 1:
        why = "a larger one allows to give away one of them whole"
        raise privacy.refusal("delta", f"expected less than 1 / {units} with {units} {name}; {why}")


def _on_data(chosen: Chosen, data: Dataset, unit: str) -> Iterator[str]:
    """Remarks on what is taken from the samples without noise."""
    is_public = _is_public(chosen)
    taken = {
        "the scaling of features": _is_scaled_by_samples(chosen, data),
        "the scaling of targets": _scales_targets(chosen),
        "the list of classes": not is_public and data.has_classes,
        "the vocabulary": not is_public and data.has_tokens and not _has_tokenizer(chosen, data),
        "the choice of columns and their categories": isinstance(chosen.data, TableData),
    }
    if names := [name for name, is_taken in taken.items() if is_taken]:
        harmless = ", which is harmless only because this data set is public" if is_public else ""
        yield f"epsilon does not cover what is taken from the samples without noise{harmless}: " + (
            ", ".join(names)
        )
    if unit == SAMPLE and data.has_position_targets:
        yield "a sample is one row of tokens; a text that fills several rows is protected less"
    if chosen.local is not None:
        yield "before the run, ranks tell each other counts and sums of their samples without noise"


def _on_rules(sections: Mapping[str, Any], chosen: Chosen) -> Iterator[str]:
    """Remarks on other ways from the samples to messages."""
    if sections["privacy"].unit == SAMPLE:
        yield "as in Opacus, the number of a node's samples counts as public"
    elif sections["clock"].kind != LOCKSTEP:
        yield "the time that a node trains tells how many samples it has"
    if what := divided_by_steps(chosen, chosen.learner.plain_rate(chosen.task)):
        yield f"{what} are computed from noisy models alone, so they spend nothing more"
    for title, condition in (
        ("rule", "sends neither the number of a node's samples nor that of its steps"),
        ("task", "takes nothing from the samples in `prepare`, and scores each sample by itself"),
        ("data", "prepares each sample by itself, without statistics of the others"),
    ):
        if chosen.choices[title].own:
            yield f"epsilon holds only if {chosen.choices[title].label} {condition}"


def _is_public(chosen: Chosen) -> bool:
    return not chosen.choices["data"].own and chosen.data.name in PUBLIC_DATA


def _has_tokenizer(chosen: Chosen, data: Dataset) -> bool:
    """Whether the numbers of tokens are fixed in advance, as those of hashed words are."""
    is_given = any(getattr(chosen.data.settings, one, "") for one in ("tokenizer", "vocabulary"))
    return is_given or "tokenizer" in data.encoding or "words" in data.encoding


def _scales_targets(chosen: Chosen) -> bool:
    task = chosen.task
    return isinstance(task, Regression) and getattr(task.settings, "scale_targets", False)


def _is_scaled_by_samples(chosen: Chosen, data: Dataset) -> bool:
    """Whether features are scaled, and not as those of the model in `model.start` were."""
    start = chosen.model.start
    if start is not None and np.array_equal(np.float32(start.facts.get("std", np.nan)), data.std):
        return False
    return data.train_x.dtype != np.int64 and bool(np.any(data.mean != 0) or np.any(data.std != 1))
