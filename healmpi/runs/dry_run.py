"""Opens the files that otherwise only a run opens, so that a dry run refuses what a run refuses."""

from __future__ import annotations

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.datasets.pretrained_folders import Folder
from healmpi.learning.models.huggingface.model import HuggingFace
from healmpi.ledger import optional_packages
from healmpi.network.machines import ABSENCES, traced_absences
from healmpi.plugins import global_generators
from healmpi.runs import trackers
from healmpi.runs.process import note
from healmpi.transport.clock import TICKS_IN_S

_MOST_BYTES = 2**31
"""Larger weights are not loaded: a dry run is often made on a machine that could not hold them."""


def check_files(config: Config) -> None:
    """Raise UsageError for unusable absences, keys or trackers."""
    nodes, availability = config.run.nodes, config.compute.availability
    if availability not in ABSENCES:
        traced_absences(config.path_of(availability), nodes, TICKS_IN_S)
    if config.ledger.keys:
        optional_packages.require("ledger", "ledger.keys", config.ledger.keys)
        from healmpi.ledger import records

        for node in range(nodes):
            records.key_of_file(config.path_of(config.ledger.keys), node)
    trackers.check(config)


def has_weights(config: Config) -> bool:
    """Whether the model starts with weights from the user's files."""
    model = config.chosen.model
    return model.start is not None or isinstance(model, HuggingFace)


def check_weights(config: Config, data: Dataset) -> None:
    """Raise UsageError if the task, the model or its weights do not fit the data.

    Only a model with weights from files is built, and nothing is downloaded.
    """
    model, task = config.chosen.model, config.chosen.task
    task.prepare(data)
    model.expect(data, task)
    if not has_weights(config):
        return
    if isinstance(model, HuggingFace):
        folder = Folder.named(model.settings.pretrained)
        size = sum(path.stat().st_size for path in (folder.base() or folder).weights())
        if why := model.notice() or ("they are large" if size > _MOST_BYTES else ""):
            note(f"only a run checks the weights: {why}")
            return
    with global_generators.isolated():
        network = model.build(data.input_shape, task.outputs(data))
    if model.start is not None:
        model.start.fill(network, task.outputs(data))
