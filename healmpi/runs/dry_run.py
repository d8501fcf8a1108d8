"""Opens the files that otherwise only a run opens, so that a dry run refuses what a run refuses."""

import contextlib
from typing import Any

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.datasets.pretrained_folders import Folder
from healmpi.job.process import note
from healmpi.learning import footprint
from healmpi.learning.footprint import Footprint
from healmpi.learning.models.huggingface.model import HuggingFace
from healmpi.ledger import optional_packages
from healmpi.plugins import global_generators
from healmpi.runs import idle_tables, trackers
from healmpi.settings import UsageError

_MOST_BYTES = 2**31
"""Larger weights are not loaded: a dry run is often made on a machine that could not hold them."""


def check_files(config: Config) -> None:
    """Raise UsageError for unusable traces, absences, keys or trackers."""
    idle_tables.check(config)
    idle_tables.check_seed(config)
    if config.ledger.keys:
        optional_packages.require("ledger", "ledger.keys", config.ledger.keys)
        from healmpi.ledger import records

        for node in range(config.run.nodes):
            records.key_of_file(config.path_of(config.ledger.keys), node)
    trackers.check(config)


def has_weights(config: Config) -> bool:
    """Whether the model starts with weights from the user's files."""
    model = config.chosen.model
    return model.start is not None or isinstance(model, HuggingFace)


def check_weights(config: Config, data: Dataset) -> int:
    """Raise UsageError if the task, the model or its weights do not fit the data.

    Only a model with weights from files is built, and nothing is downloaded. Returns the number of
    its trained parameters; 0 if it was not built.
    """
    model, task = config.chosen.model, config.chosen.task
    task.prepare(data)
    model.expect(data, task)
    if not has_weights(config):
        return 0
    if isinstance(model, HuggingFace):
        folder = Folder.named(model.settings.pretrained)
        size = sum(path.stat().st_size for path in (folder.base() or folder).weights())
        if why := model.notice() or ("they are large" if size > _MOST_BYTES else ""):
            note(f"only a run checks the weights: {why}")
            return 0
    with global_generators.isolated():
        network = model.build(data.input_shape, task.outputs(data))
    if model.start is not None:
        model.start.fill(network, task.outputs(data))
    return _trained_parameters(network)


def count_parameters(config: Config, data: Dataset) -> int:
    """The trained parameters of a custom model; 0 if it cannot be built, which the run reports."""
    model = config.chosen.model
    if has_weights(config):
        return 0
    with contextlib.suppress(UsageError, ImportError), global_generators.isolated():
        return _trained_parameters(model.build(data.input_shape, config.chosen.task.outputs(data)))
    return 0


def _trained_parameters(network: Any) -> int:
    return sum(one.numel() for one in network.parameters() if one.requires_grad)


def footprint_of_synthetic(config: Config) -> Footprint | None:
    """The sizes of a run whose samples a dry run does not generate; None if they are unknown."""
    if not isinstance(config.chosen.data, Synthetic):
        return None
    settings = config.chosen.data.settings
    samples = round(settings.samples * (1 - settings.test_fraction))
    shapes = (settings.features,), settings.classes, -(-samples // config.run.nodes)
    try:
        found = footprint.of_shapes(config.chosen.model, config.chosen.learner.settings, *shapes)
    except UsageError:  # the run reports that the model needs other samples
        return None
    # The run holds the samples twice: as generated, and in its learner.
    held = 2 * 4 * samples * settings.features
    return found._replace(sample_bytes=held, is_exact=not config.model.local)
