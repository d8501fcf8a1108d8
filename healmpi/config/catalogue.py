"""Finds everything that an option can name: shipped classes, algorithms and custom classes.

Shipped classes are collected from the files that declare them:

    TOPOLOGIES  healmpi/overlay/*.py
    RULES       healmpi/algorithms/*.py
    AVERAGES    healmpi/algorithms/averages/*.py
    DATASETS    healmpi/datasets/*.py
    MODELS      healmpi/learning/models/*.py
    TASKS       healmpi/learning/tasks/*.py
    LEARNERS    healmpi/learning/learners/kinds.py
    PARTITIONS  healmpi/datasets/partition.py
    ALGORITHMS  healmpi/algorithms/algorithms.toml: named algorithms, each a topology and a rule

A custom class is named as "module:Name". Nothing here imports torch or MPI.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple

from healmpi import algorithms, datasets, overlay
from healmpi.algorithms import ask_for_model, averages
from healmpi.algorithms.averaging import Average
from healmpi.algorithms.participation import MODEL_REQUEST, participation_of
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
from healmpi.messages import MODEL, PROOF, Kind
from healmpi.node import HUBS, Rule
from healmpi.overlay.standby import Standby
from healmpi.overlay.topology import Topology
from healmpi.plugins.finding import (
    NO_SOURCE,
    Source,
    check_settings,
    discover,
    file_source,
    find,
    source_of,
)
from healmpi.settings import NoSettings, Section, UsageError, as_text, from_table, full_name

CUSTOM = "custom"
"""Name of a custom class in `name` options, and of an algorithm that is not in ALGORITHMS."""

AUTO = "auto"
"""Value of an option that is derived from other options."""

DIGEST = "_sha256"
"""Suffix of the names under which the SHA-256 of a custom file is recorded."""

TOPOLOGIES = discover(overlay, Topology)
RULES = discover(algorithms, Rule)
AVERAGES = discover(averages, Average)
DATASETS = discover(datasets, Data)
MODELS = discover(models, Model)
TASKS = discover(tasks, Task)


class Algorithm(NamedTuple):
    """A named algorithm.

    - options: section -> field -> value; fields that the user sets take precedence
    """

    topology: str
    rule: str
    doc: str
    options: Mapping[str, Mapping[str, Any]] = {}


_FILE = resources.files("healmpi") / "algorithms" / "algorithms.toml"

ALGORITHMS = {
    name: Algorithm(**table) for name, table in tomllib.loads(as_text(_FILE.read_bytes())).items()
}


def name_of(topology: str, rule: str) -> str:
    """The name of the algorithm with this topology and rule, else 'topology+rule'."""
    names = {(one.topology, one.rule): name for name, one in reversed(ALGORITHMS.items())}
    return names.get((topology, rule), f"{topology}+{rule}")


class NamedFile:
    """A file that an option names, and that affects the results. It is hashed on first use."""

    def __init__(self, path: Path):
        self._path = path

    @functools.cached_property
    def source(self) -> Source:
        """Its path and hash."""
        return file_source(self._path)


@dataclass(frozen=True, slots=True)
class Choice:
    """A class or function that an option names.

    - option: the option, for error messages
    - label: its name, or "module:Name"
    - chosen: the class or function
    - settings: its options
    - own: whether it is custom
    - source: the file of a custom one
    """

    option: str
    label: str
    chosen: Any
    settings: Any
    own: bool = False
    source: Source | NamedFile = NO_SOURCE

    def refusal(self, allowed: str) -> UsageError:
        """The exception to raise if the class cannot be used."""
        return UsageError(self.option, self.label, allowed)

    @contextlib.contextmanager
    def called(self, call: str, *passed: type[Exception]) -> Iterator[None]:
        """Context manager: errors of custom code become a UsageError that names the option.

        - call: what is called, for the message
        - passed: exceptions that are not changed
        """
        if not self.own:
            yield
            return
        table, factory, _ = self.option.rpartition(".factory")
        try:
            with naming_options(
                type(self.settings), f"{table}.options" if factory else f"{self.option}_options"
            ):
                yield
        except Exception as error:
            if isinstance(error, (UsageError, *passed)):
                raise
            reason = f"its {call} failed ({type(error).__name__}: {error})"
            raise self.refusal(reason) from error


def own(option: str, text: str, base: type | None, table: dict[str, Any], options: str) -> Choice:
    """The custom class or function that an option names.

    - text: value of the option, "module:Name"
    - base: class that it must inherit from; None: any
    - table: values of its options
    - options: name of the option that contains `table`

    Raises UsageError.
    """
    found = find(option, text, base)
    kind = getattr(found, "Settings", NoSettings)
    check_settings(option, text, kind)
    with naming_options(kind, options):
        settings = from_table(kind, table, options)
    # The file is read now, since it may change while the run is in progress.
    return Choice(option, text, found, settings, True, source_of(found, text))


@contextlib.contextmanager
def naming_options(kind: type[Section], options: str) -> Iterator[None]:
    """Context manager: errors about custom options name them as the user wrote them."""
    names = {full_name(kind, item): item.name for item in fields(kind)}
    try:
        yield
    except UsageError as error:
        name, value, allowed = error.args
        name = f"{options}.{names[name]}" if name in names else name
        raise UsageError(name, value, allowed) from None


@dataclass(frozen=True, slots=True)
class Chosen:
    """The objects that a resolved configuration describes.

    - topology: created for this run
    - rule, rule_settings: the class and its resolved options
    - average, data, partition, model, learner, task: created, but no data are loaded yet
    - choices: what each option names, for the results file
    - has_ledger: whether nodes keep a ledger
    """

    topology: Topology
    rule: type[Rule]
    rule_settings: Any
    average: Average
    data: Data
    partition: Partition
    model: Model
    learner: LearnerKind
    task: Task
    choices: dict[str, Choice]
    has_ledger: bool = False
    spares_embeddings: bool = False
    """Whether the weight decay is 0 by default, in place of the task's."""
    restarts_ask: bool = False
    """Whether nodes that restart can ask others for a model."""
    local: LocalFiles | None = None
    """With `data.local`, the files of all ranks."""
    given: Mapping[str, Any] = field(default_factory=dict)
    """The sections by title, before anything was filled in."""

    @property
    def kinds(self) -> tuple[Kind, ...]:
        """Kinds of messages that this run sends, in the order in which results list them."""
        asks = self.participation < 1.0 or getattr(self.rule_settings, "newcomers_ask", False)
        requests = (MODEL_REQUEST,) if self.rule.needs == HUBS and asks else ()
        proofs = (PROOF,) if self.has_ledger else ()
        further = *requests, *proofs, *(ask_for_model.KINDS if self.restarts_ask else ())
        return tuple(dict.fromkeys((*self.topology.kinds, *self.rule.kinds, *further)))

    @property
    def has_servers(self) -> bool:
        """Whether clients send their models to fixed servers, or to one with standbys."""
        is_given = self.topology.static or isinstance(self.topology, Standby)
        return is_given and self.rule.needs == HUBS and MODEL in self.rule.kinds

    @property
    def participation(self) -> float:
        """Share of the clients that take part in a round; without hubs, share of all nodes."""
        return participation_of(self.rule_settings)

    @property
    def overlay_ticks(self) -> int:
        """Ticks that the overlay step of a cycle takes."""
        return self.topology.ticks

    @property
    def round_ticks(self) -> int:
        """Largest number of ticks that a learning round takes."""
        return max(
            self.rule.round_ticks(self.rule_settings), ask_for_model.ASK_TICKS * self.restarts_ask
        )

    def vector_size(self, model_size: int) -> int:
        """Number of floats in a model message; `model_size` is that of the model."""
        return self.rule.vector_size(self.rule_settings, model_size)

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
                own = {str(one.path) for one in self.local.found.files}
                others = [one for one in files if one.file not in own]
                files = [Source(*one) for one in self.local.digests.items()] + others
            if files and all(one.sha256 for one in files):
                if what == "samples" and isinstance(self.data, ImageFolder):
                    files = [_as_one(self.data.root(), files)]
                found[f"{what}_file"] = ", ".join(one.file for one in files)
                found[f"{what}{DIGEST}"] = " ".join(one.sha256 for one in files)
        return found


def _as_one(folder: Path, files: Sequence[Source]) -> Source:
    """A folder, and one digest of its many files. Their names count, since they give the classes."""
    named = [(Path(one.file).relative_to(folder).as_posix(), one.sha256) for one in files]
    return Source(str(folder), hashlib.sha256(ascii(named).encode()).hexdigest())
