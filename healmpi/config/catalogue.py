"""Finds everything that an option can name: shipped classes, algorithms and custom classes.

Shipped classes are collected from the files that declare them:

    DATASETS    healmpi/datasets/formats/*.py
    MODELS      healmpi/learning/models/*.py
    TASKS       healmpi/learning/tasks/*.py
    LEARNERS    healmpi/learning/learners/kinds.py
    PARTITIONS  healmpi/datasets/partition.py

Topologies, rules, averages and algorithms come from protocol/catalogue.py. A custom class is named
as "module:Name". Nothing here imports torch or MPI.
"""

import hashlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from healmpi.config.protocol.catalogue import ALGORITHMS as ALGORITHMS
from healmpi.config.protocol.catalogue import AUTO as AUTO
from healmpi.config.protocol.catalogue import AVERAGES as AVERAGES
from healmpi.config.protocol.catalogue import CUSTOM as CUSTOM
from healmpi.config.protocol.catalogue import RULES as RULES
from healmpi.config.protocol.catalogue import TOPOLOGIES as TOPOLOGIES
from healmpi.config.protocol.catalogue import Algorithm as Algorithm
from healmpi.config.protocol.catalogue import Choice as Choice
from healmpi.config.protocol.catalogue import ChosenProtocol
from healmpi.config.protocol.catalogue import NamedFile as NamedFile
from healmpi.config.protocol.catalogue import name_of as name_of
from healmpi.config.protocol.catalogue import own as own
from healmpi.datasets import formats
from healmpi.datasets.data import Data
from healmpi.datasets.formats.images import ImageFolder
from healmpi.datasets.local_files import LocalFiles
from healmpi.datasets.partition import PARTITIONS as PARTITIONS
from healmpi.datasets.partition import Partition
from healmpi.learning import models, tasks
from healmpi.learning.learners.kinds import LEARNERS as LEARNERS
from healmpi.learning.learners.kinds import LearnerKind
from healmpi.learning.model import Model
from healmpi.learning.task import Task
from healmpi.plugins.finding import (
    Source,
    discover,
    file_source,
)
from healmpi.plugins.imports import imported_by
from healmpi.settings import UsageError

DIGEST = "_sha256"
"""Suffix of the names under which the SHA-256 of a custom file is recorded."""

IMPORTED = "module "
"""Prefix of the names under which the files that custom code imports are recorded."""

DATASETS = discover(formats, Data)
MODELS = discover(models, Model)
TASKS = discover(tasks, Task)


@dataclass(frozen=True, slots=True, kw_only=True)
class Chosen(ChosenProtocol):
    """The objects that a resolved configuration describes.

    - data, partition, model, learner, task: created, but no data are loaded yet
    - imported: see `imported_files`
    """

    data: Data
    partition: Partition
    model: Model
    learner: LearnerKind
    task: Task
    imported: Mapping[str, Source]
    local: LocalFiles | None = None
    """With `data.local`, the files of all ranks."""

    def sources(self) -> dict[str, str]:
        """Names, files and SHA-256 of everything custom.

        They are recorded, and compared when a run is resumed.
        """
        found: dict[str, str] = {}
        for what, choice in self.choices.items():
            if choice.own:
                source = choice.source
                file, sha256 = source.source if isinstance(source, NamedFile) else source
                found |= {what: choice.label, f"{what}_file": file, f"{what}{DIGEST}": sha256}
        return found

    def imported_sources(self) -> dict[str, str]:
        """Like `sources`, for the user's files that these import."""
        found: dict[str, str] = {}
        for name, (file, sha256) in self.imported.items():
            found |= {f"{IMPORTED}{name}_file": file, f"{IMPORTED}{name}{DIGEST}": sha256}
        return found

    def data_files(self) -> tuple[Path, ...] | None:
        """The files that the data set reads, in its order; None if one is missing.

        Loading the data then reports the missing file. Raises UsageError if a custom data set
        fails.
        """
        try:
            return tuple(map(Path, self.data.files()))
        except UsageError:
            return None
        except Exception as error:  # custom code can raise anything
            reason = f"its files() failed ({type(error).__name__}: {error})"
            raise self.choices["data"].refusal(reason) from error

    def file_sources(self) -> dict[str, str]:
        """Like `sources`, for the files that the data set and the model read.

        It has no entry for files of which one is missing. Raises UsageError.
        """
        if not self.rule.learns:
            return {}
        found: dict[str, str] = {}
        for what, paths in (
            ("samples", self.data_files() or ()),
            ("pretrained", self.model.files()),
            ("base", self.model.base_files()),
            ("tokenizer", self.data.tokenizer_files()),
        ):
            files = [file_source(path) for path in paths]
            if what == "samples" and self.local is not None:
                # Each rank has computed the digests of its own. Others, such as a test file, follow.
                own = {str(one.path) for one in self.local.of_all.files}
                others = [one for one in files if one.file not in own]
                files = [Source(*one) for one in self.local.digests.items()] + others
            if files and all(one.sha256 for one in files):
                if what == "samples" and isinstance(self.data, ImageFolder):
                    files = [_as_one(self.data.root(), files)]
                found[f"{what}_file"] = ", ".join(one.file for one in files)
                found[f"{what}{DIGEST}"] = " ".join(one.sha256 for one in files)
        return found


def imported_files(choices: Collection[Choice]) -> dict[str, Source]:
    """The further files of the user that custom code imports, by module. Raises UsageError."""
    code = [one for one in choices if one.own and one.chosen is not None]
    named = {one.source for one in code}
    found = (pair for one in code for pair in imported_by(one.option, one.label).items())
    return {name: source for name, source in found if source not in named}


def _as_one(folder: Path, files: Sequence[Source]) -> Source:
    """A folder, and one digest of its many files. Their names count, since they give the classes."""
    named = [(Path(one.file).relative_to(folder).as_posix(), one.sha256) for one in files]
    return Source(str(folder), hashlib.sha256(ascii(named).encode()).hexdigest())
