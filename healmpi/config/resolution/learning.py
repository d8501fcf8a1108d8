"""Resolves what is learnt: data set, task, model, partition and learner.

The objects are created, but no samples or weights are loaded.
"""

from dataclasses import replace
from typing import Any

from healmpi.config.catalogue import (
    AUTO,
    CUSTOM,
    DATASETS,
    LEARNERS,
    MODELS,
    PARTITIONS,
    TASKS,
    Choice,
    NamedFile,
)
from healmpi.config.resolution.draft import Draft, refuse_changed
from healmpi.config.resolution.readers import reader_of
from healmpi.config.sections import OWN_IF_ANY, UNSCALED
from healmpi.datasets.data import Data, located
from healmpi.datasets.formats import from_factory
from healmpi.datasets.formats.arrays import ArrayFiles, InPython
from healmpi.datasets.formats.leaf import Leaf
from healmpi.datasets.formats.options import ArraySettings, ArrowSettings
from healmpi.datasets.formats.tables import TableData, TableFormat, TablesInMemory
from healmpi.datasets.partition import Natural, Partition
from healmpi.datasets.targets import KINDS, TOKENS
from healmpi.datasets.user_files import UserData
from healmpi.learning.learners.kinds import Auto, Serial
from healmpi.learning.model import CustomModel, Model
from healmpi.learning.models.files import Start
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.models.huggingface.model import HuggingFace
from healmpi.learning.privacy.options import NONE as NO_PRIVACY
from healmpi.learning.task import MEAN_MODEL, OWN, Task, check
from healmpi.node import Rule
from healmpi.plugins.finding import find, path_of
from healmpi.settings import NoSettings, UsageError, pick, put_back, table_of


def resolve_data(draft: Draft) -> Data:
    """The data set, not yet loaded."""
    section = draft.sections["data"]
    name = section.dataset
    if name == AUTO:
        task = TASKS.get(draft.sections["task"].name)
        name = reader_of(section, wants_tokens=task is not None and task.targets == TOKENS)
    is_plain = bool(section.factory) and _names_plain_factory(section.factory)
    choice = draft.choose("data", DATASETS, None if is_plain else Data, name, "dataset")
    draft.settle("data", choice, choice.settings, "dataset")
    kind, settings = choice.chosen, located(choice.settings)
    if is_plain:
        kind = from_factory.data_class(choice.label, kind, settings)
    if issubclass(kind, InPython):
        for option in ("file", "folder", "test_file", "owner", "drop"):
            refuse_changed(section, option, ", since the data are given in Python")
        settings = pick(ArraySettings, draft.sections)
    if issubclass(kind, TableFormat):
        if not isinstance(settings, NoSettings):
            raise choice.refusal(
                "expected no Settings, since a TableFormat has the options of tables"
            )
        refuse_changed(section, "sheet", ", since a TableFormat has no sheets")
        for option in ("train_split", "test_split"):
            refuse_changed(section, option, ", since the names of its files give the parts")
        settings = located(pick(ArrowSettings, draft.sections))
    if draft.local is not None:
        settings = replace(settings, file="", folder=draft.local.folder)
    with choice.called(f"{kind.__name__}(settings)"):
        data: Data = kind(settings)
    if draft.local is not None and isinstance(data, UserData):
        data.of_all_ranks = draft.local.of_all
    if isinstance(data, TablesInMemory):
        for option in ("file", "folder", "sheet"):
            refuse_changed(section, option, ", since the table is given in Python")
        data.table_settings = pick(ArrowSettings, draft.sections)
    data.unscaled = section.scaling == UNSCALED
    return data


def _names_plain_factory(text: str) -> bool:
    """Whether `data.factory` names a function or the class of a torch Dataset, and no `Data`."""
    try:
        return from_factory.is_plain(find("data.factory", text))
    except UsageError:
        return False  # the search for a `Data` reports it


def resolve_task(draft: Draft, data: Data) -> Task:
    """The task. It tells the data set which targets it wants."""
    name = draft.sections["task"].name
    choice = draft.choose("task", TASKS, Task, data.task if name == AUTO else name)
    if choice.own:
        check(choice.chosen, choice.refusal)
    draft.settle("task", choice, choice.settings)
    with choice.called(f"{choice.chosen.__name__}(settings)"):
        task = choice.chosen(choice.settings)
    if not task.targets and isinstance(data, (TableData, TablesInMemory, ArrayFiles, InPython)):
        how = (
            "how to read the targets in the data file; expected one of "
            f"{', '.join(map(repr, KINDS))}"
        )
        raise choice.refusal(f"its `targets` must say {how}")
    data.wanted, task.factory = task.targets, choice.label if choice.own else ""
    _resolve_score(draft, task)
    return task


def _resolve_score(draft: Draft, task: Task) -> None:
    """Tell the task by which score the run is judged. Raises UsageError if it cannot be measured."""
    name, has_local_layers = draft.sections["task"].score, bool(draft.sections["model"].local)
    if name == AUTO:
        name = OWN_IF_ANY if has_local_layers else ""
    if name == OWN_IF_ANY:
        name = task.scores[0].with_prefix(OWN).name if _has_own_score(draft, task) else ""
    draft.set("task", score=name)
    if name:
        task.lead_with(name)

    instead = f"expected {task.scores[0].name!r}"
    if task.score_prefix == OWN and not _has_own_score(draft, task):
        why = "only accuracy has an own score unless data.partition is 'natural'"
        raise UsageError("task.score", name, f"{instead}: {why}")
    if task.score_prefix == MEAN_MODEL and has_local_layers:
        why = "with model.local each node has layers of its own, so there is no mean model"
        raise UsageError("task.score", name, f"{instead} or {OWN_IF_ANY!r}: {why}")


def _has_own_score(draft: Draft, task: Task) -> bool:
    """Whether the main score can be measured for each node's own labels or owners."""
    return task.is_classification or bool(partition_choice(draft).chosen.needs_owners)


def resolve_model(draft: Draft, data: Data, task: Task) -> Model:
    """The model, not yet built. The data set is told what it reads."""
    model = _model(draft, data, task)
    reads_tokens = model.reads_tokens or (data.unscaled and isinstance(model, CustomModel))
    data.keeps_tokens = task.targets == TOKENS or reads_tokens
    data.pretrained = model.settings.pretrained if isinstance(model, HuggingFace) else ""
    return model


def _usual_model(draft: Draft, data: Data, task: Task) -> str:
    """The model that 'auto' stands for."""
    if not isinstance(data, (TableData, TablesInMemory, Leaf)):
        return data.model
    if draft.sections["model"].pretrained:
        return HuggingFace.name
    return Gpt.name if task.targets == TOKENS and data.model == Data.model else data.model


def _model(draft: Draft, data: Data, task: Task) -> Model:
    name, dataset = draft.sections["model"].name, draft.choices["data"]
    if name == AUTO and not draft.sections["model"].factory and data.model not in MODELS:
        raise dataset.refusal(
            f"its `model` attribute is {data.model!r}; expected one of {', '.join(MODELS)}"
        )
    choice = draft.choose(
        "model", MODELS, None, _usual_model(draft, data, task) if name == AUTO else name
    )
    draft.settle("model", choice, choice.settings)
    if choice.own:
        has_settings = not isinstance(choice.settings, NoSettings)
        return CustomModel(choice.label, choice.chosen, choice.settings if has_settings else None)
    # The shape of a custom data set's samples is not known before it is loaded.
    if choice.chosen.needs_images and not data.images and not dataset.own:
        others = ", ".join(repr(one) for one, kind in MODELS.items() if not kind.needs_images)
        raise choice.refusal(
            f"expected {others} or 'custom' with data.dataset = {dataset.label!r}, since "
            f"{choice.label} needs images of 28 x 28 pixels"
        )
    return choice.chosen(located(choice.settings))


def resolve_start(draft: Draft) -> Start | None:
    """The file from which the models start. It decides about the results, like custom files."""
    section = draft.sections["model"]
    if not section.start:
        return None
    path = path_of(section.start)
    if not path.is_file():
        hint = "; model.pretrained takes a folder" if path.is_dir() else ""
        raise section.refusal("start", f"expected an existing file{hint}")
    if section.initial != "common":
        raise section.refusal("initial", "expected 'common' if model.start names a file")
    source = NamedFile(path)
    draft.choices["start"] = Choice(Start.OPTION, section.start, None, NoSettings(), True, source)
    return Start(path)


def partition_choice(draft: Draft) -> Choice:
    """The class of the partition. Its name is in the section `data`, its factory is not."""
    data, section = draft.sections["data"], draft.sections["partition"]
    if data.partitioner:
        why = "since data.partitioner divides the samples"
        refuse_changed(section, "factory", f", {why}")
        if data.partition != Natural.name:
            refuse_changed(data, "partition", f" or {Natural.name!r}, {why}")
        draft.set("data", partition=Natural.name)
        data = draft.sections["data"]
    if section.factory:
        if data.partition != CUSTOM:
            refuse_changed(data, "partition", " or 'custom' if partition.factory is set")
        return draft.custom("partition", Partition)
    return draft.shipped("partition", PARTITIONS, data.partition, "data.partition")


def resolve_partition(draft: Draft) -> Partition:
    """The way in which samples are distributed to nodes."""
    choice = partition_choice(draft)
    if choice.own:
        draft.set("data", partition=CUSTOM)
        draft.set("partition", options=table_of(choice.settings))
    draft.choices["partition"] = choice
    with choice.called(f"{choice.chosen.__name__}(settings)"):
        partition: Partition = choice.chosen(choice.settings)
    return partition


def resolve_learner(draft: Draft, task: Task, model: Model, rule: type[Rule]) -> Any:
    """The kind of learner. Automatic values that have no effect stay open in the configuration."""
    kind = LEARNERS[draft.sections["learner"].kind]
    settings: Any = pick(kind.Settings, draft.sections)
    kind.check(settings)
    if rule.needs_sgd:
        _check_sgd(draft, settings, task)
    if rule.acts_in_steps:
        _check_steps_by_rule(draft, kind)
        kind = Serial
    filled = settings.of_task(task, model)
    if rule.learns and not task.has_optimizer:
        put_back(filled, draft.sections)
    return kind(filled)


def _check_sgd(draft: Draft, settings: Any, task: Task) -> None:
    """Raise UsageError unless the optimizer is SGD without momentum."""
    why = f"since {draft.choices['rule'].label} declares `needs_sgd`"
    if task.has_optimizer:
        raise draft.choices["task"].refusal(f"expected a task without its own optimizer, {why}")
    if settings.optimizer != "sgd":
        raise settings.refusal("optimizer", f"expected 'sgd', {why}")
    if settings.momentum:
        raise settings.refusal("momentum", f"expected 0, {why}")


def _check_steps_by_rule(draft: Draft, kind: type) -> None:
    """Raise UsageError if the rule cannot compute the gradients of the training steps."""
    why = f"since {draft.choices['rule'].label} acts inside each training step"
    if kind not in (Auto, Serial):
        allowed = f"expected {Auto.name!r} or {Serial.name!r}, {why}"
        raise draft.sections["learner"].refusal("kind", allowed)
    privacy = draft.sections["privacy"]
    if privacy.unit != NO_PRIVACY:
        allowed = f"expected {NO_PRIVACY!r}, {why}, which the privacy guarantee does not cover"
        raise privacy.refusal("unit", allowed)
