"""Gives a Lightning trainer folders of its own, where another site has those of its script."""

import os
from typing import Any

from healmpi.peer.integrations.trainers.lightning_names import callbacks_of, is_instance
from healmpi.peer.integrations.trainers.output_folder import inner_name
from healmpi.peer.integrations.trainers.training import Training


def part_files(trainer: Any, training: Training) -> None:
    for checkpoint in callbacks_of(trainer, "ModelCheckpoint"):
        checkpoint.dirpath = _own(str(checkpoint.dirpath), training)
    for logger in trainer.loggers:
        if is_instance(logger, "CSVLogger") or is_instance(logger, "TensorBoardLogger"):
            folder, *_ = training.exchange(logger.log_dir)
            if (own := _own(folder, training)) != folder:
                logger._version = os.path.relpath(own, logger.root_dir)
                logger._experiment = None


def _own(folder: str, training: Training) -> str:
    if "://" not in folder:
        return training.own_folder(folder)
    # A bucket has no locks, and all sites share it.
    name, *_ = training.exchange(inner_name(training.name))
    is_taken = name in folder or training.course.keeps_generators
    return folder if is_taken else f"{folder}/{name}"
