"""Loads and checks everything that a run needs, on all ranks, before any of them starts."""

import contextlib
import functools
import json
import os
import re
import time
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, cast

import numpy as np

from healmpi import streams
from healmpi.algorithms.codecs.changes import load_kernel
from healmpi.algorithms.codecs.codec import FEW_BITS
from healmpi.clocks.choose import clock_of
from healmpi.clocks.load import AS_DECLARED
from healmpi.clocks.lockstep.clock import Lockstep
from healmpi.clocks.realtime.calibration import measured, with_network
from healmpi.clocks.simulated import rehearsal
from healmpi.clocks.timeouts import Needs
from healmpi.config.catalogue import DIGEST, Chosen
from healmpi.config.configuration import Config
from healmpi.config.identity import Identity
from healmpi.config.resolution import privacy
from healmpi.config.sections import CYCLIC, REALTIME, split_seed_of
from healmpi.datasets import corrections, lazy_rows, local_loading
from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.data import Data, Dataset
from healmpi.datasets.formats import from_factory
from healmpi.datasets.partition import checked, label_counts
from healmpi.datasets.ranks import Peers
from healmpi.datasets.splits import scored, soundness
from healmpi.datasets.user_files import UserData
from healmpi.engine import budget, provenance
from healmpi.engine.audit import Recomputed
from healmpi.engine.end_of_cycle import audits_in_place, wants_audit
from healmpi.faults import plan
from healmpi.job.process import note, say
from healmpi.job.ranks import Ranks
from healmpi.learning import footprint, lack_of_memory, share
from healmpi.learning.augmentation import augmented
from healmpi.learning.footprint import Footprint
from healmpi.learning.learners.learner import Learner
from healmpi.learning.learners.local_layers import LocalLayers
from healmpi.learning.privacy.options import NONE
from healmpi.learning.task import OWN
from healmpi.machine import allocator, memory
from healmpi.messages import Kind, put_in_force
from healmpi.node import SLICES, Overlay
from healmpi.overlay.static import Graph
from healmpi.overlay.topology import Start
from healmpi.results import hosting
from healmpi.results.schema import CLASS
from healmpi.runs import dry_run, idle_tables, local_data, memory_need, stored_reading, trackers
from healmpi.settings import UsageError
from healmpi.transport.clock import Clock
from healmpi.transport.placement import Placement, cyclic, placed

_started: float | None = time.perf_counter()
"""When this module was imported. For the first run of a process, start-up time counts from here."""

LONGEST_ATTRIBUTE = 50_000
"""Longest list of the names of classes, in characters."""

_printed = ""
"""The last description of the data that was printed."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A run that is ready to start.

    - begun: time.perf_counter() when its preparation began
    - placement, rank: where the nodes are, and which rank this is
    - parts: int64 indices of the training samples of each node; empty if nothing is learnt
    - label_counts: int64 [nodes, classes]
    - clock: defines the length of ticks
    - sources: digests of the user's files as the first rank read them, see Identity. Also what
      else a resumed run compares with its checkpoint: the ranks of the nodes, and its class
    - code: digest of healmpi's source code as the first rank read it, see provenance.code
    - data: properties of the data for the results file
    - corrected: the corrections that this rank's data have needed
    - expected_bytes: the peak of resident memory that is expected of this rank
    - suite: for a run of a suite, see results.schema.SUITE
    """

    begun: float
    config: Config
    placement: Placement
    rank: int
    learner: Learner | None
    parts: tuple[np.ndarray, ...]
    label_counts: np.ndarray | None
    clock: Clock
    sources: Mapping[str, str] = field(default_factory=dict)
    code: str = ""
    data: Mapping[str, Any] = field(default_factory=dict)
    corrected: frozenset[corrections.Correction] = frozenset()
    expected_bytes: float = 0.0
    suite: str = ""

    @property
    def nodes(self) -> Sequence[int]:
        """The nodes that this rank hosts."""
        return self.placement.hosted[self.rank]

    @property
    def identity(self) -> Identity:
        """Identifies the run."""
        return self.config.identity(self.sources)

    @property
    def last_cycle(self) -> int:
        """The number of the last cycle, unless megabytes or a goal end the run earlier."""
        return budget.last_cycle(self.config, self.clock.period)

    @property
    def known_cycles(self) -> int | None:
        """The number of all cycles, warm-up included; None if it shows only during the run."""
        run = self.config.run
        return None if run.megabytes else self.last_cycle + run.warmup_cycles

    @property
    def model_size(self) -> int:
        """Number of floats in a model; 0 if nothing is learnt."""
        return self.learner.size if self.learner else 0

    @property
    def whole_size(self) -> int:
        """Like `model_size`, with the values of `model.local`."""
        return self.learner.whole_size if self.learner else 0

    @property
    def vector_size(self) -> int:
        """Number of floats that are sent as a model; 0 if nothing is learnt."""
        return self.config.chosen.vector_size(self.model_size)


def prepare(config: Config, ranks: Ranks, sharers: int = 0, keeps_state: bool = False) -> Prepared:
    """Load and check everything that the run needs.

    Called on all ranks together. Raises Refused. For the last arguments, see memory_need.check.
    """
    global _started
    begun, _started = _started or time.perf_counter(), None
    allocator.keep_freed_memory()
    with ranks.refuse_together():
        idle_tables.check(config)
        marks = _marks(config)
        privacy.check_run(config.sections)
    # Another cell of a notebook may have declared these kinds anew.
    put_in_force(config.chosen.kinds)
    allocator.collect_rarely(not config.chosen.sources())
    ranks.check_same(marks)
    ranks.of_first(lambda: trackers.check(config))
    if config.faults.real:
        with ranks.refuse_together():
            _check_tolerates_deaths(ranks)
    code = ranks.of_first(provenance.code)
    if config.data.local:
        with ranks.refuse_together():
            place = local_data.placement(config, ranks), ranks.rank
        sources: Mapping[str, str] = local_data.sources(config, ranks, place[0])
    else:
        place = placed(config.run.nodes, ranks.size), ranks.rank
        # Only one rank computes the digests of the data. All compare their samples below.
        sources = ranks.of_first(lambda: config.identity().sources)
        if _is_cyclic(config, ranks.size):
            place = cyclic(config.run.nodes, ranks.size), ranks.rank
            sources = {**sources, **hosting.record(place[0].rank_of)}
    if config.claim:
        sources = {**sources, CLASS: config.claim}
    nodes = len(place[0].hosted[ranks.rank])

    def expected_bytes(sizes: Footprint) -> float:
        need = memory_need.check(config, sizes, nodes, ranks, sharers, keeps_state)
        return need.expected + memory_need.FILE_BYTES

    if not config.learns:
        prepared = Prepared(begun, config, *place, None, (), None, Lockstep(), sources, code)
        return _in_time(replace(prepared, expected_bytes=expected_bytes(Footprint())), ranks)
    if notice := config.chosen.model.notice():
        note(notice)
    gpu = ranks.local_rank() if config.learner.device == "cuda" else None
    peak_before = memory.peak_bytes()
    with ranks.refuse_together():
        if config.rule.codec in FEW_BITS:
            load_kernel()  # before anything is timed or has a deadline
        loaded = _loaded(config, ranks)
        sizes = _footprint(config, loaded.data, loaded.parts)
    expected_bytes(sizes._replace(is_preliminary=True))  # building a large model could kill a rank
    with ranks.refuse_together():
        prepared, data_mark = _with_learner(begun, config, loaded, *place, gpu)
    del loaded  # the learner keeps only the samples of this rank
    learner = prepared.learner
    assert learner is not None
    peak = memory.peak_bytes()
    sizes = sizes._replace(
        floats=learner.size,
        trained_floats=learner.size - learner.buffers,
        is_exact=True,
        is_built=True,
        peak_so_far=peak if peak > peak_before else 0,
    )
    prepared = replace(
        prepared,
        sources={**sources, **prepared.sources},
        code=code,
        expected_bytes=expected_bytes(sizes),
    )
    allocator.keep_large_blocks(4 * max(prepared.model_size, prepared.vector_size))
    _check_same_start(config, ranks, learner, data_mark, prepared.parts)
    start = config.chosen.model.start
    for remark in (
        learner.remark,
        *config.chosen.model.remarks,
        start.remark if start else "",
        *prepared.data.get("privacy_remarks", "").splitlines(),
    ):
        if remark and ranks.rank == 0:
            note(remark)
    return _in_time(prepared, ranks)


def _is_cyclic(config: Config, ranks: int) -> bool:
    """Whether the ranks get the nodes in turn, and that differs from blocks."""
    # A real crash kills all nodes of a rank, so the placement would decide the results. An overlay
    # that learns nothing has no hub groups, and may be kept in arrays that are cut into blocks.
    if config.faults.real or not config.learns:
        return False
    return config.run.placement == CYCLIC and 1 < ranks < config.run.nodes


def say_data(prepared: Prepared) -> None:
    """Print which data were read, with their notes. Only a line without notes is not repeated."""
    global _printed
    if prepared.learner is None:
        return
    read = prepared.data["data_read"]
    notes = _data_notes(prepared.config, prepared.learner.dataset)
    if notes or read != _printed:
        say(f"data: {read}", *(f"note: {text}" for text in notes))
    _printed = read


def _data_notes(config: Config, data: Dataset) -> list[str]:
    return [*data.notes, *local_data.notes(config, data)]


SURVIVES = (5, 0, 11)
"""Oldest Open MPI with which runs complete after ranks are killed. With 5.0.10 they hang."""


def _check_tolerates_deaths(ranks: Ranks) -> None:
    """Raise UsageError if a killed rank would end the others."""
    if ranks.job is None or not ranks.job.tolerates_deaths():
        how = "a single process" if ranks.job is None else ranks.job.mpi_version()
        ways = "--hosts, or Open MPI 5 with `mpirun --with-ft ulfm -n ...`"
        allowed = f"expected false, or ranks that survive the death of others: {ways}"
        raise UsageError("faults.real", True, f"{allowed}; this run uses {how}")
    version = tuple(map(int, re.findall(r"\d+", ranks.job.mpi_version())[:3]))
    if version and version < SURVIVES and ranks.rank == 0:
        note("Open MPI older than 5.0.11 can hang after a rank is killed")


def without_clock(config: Config) -> Prepared:
    """Prepare all nodes of a resolved configuration in this process, without a clock.

    Raises UsageError.
    """
    begun = time.perf_counter()
    place = placed(config.run.nodes, 1), 0
    if config.learns:
        return _with_learner(begun, config, _loaded(config, Ranks()), *place)[0]
    return Prepared(begun, config, *place, None, (), None, Lockstep())


def _in_time(prepared: Prepared, ranks: Ranks) -> Prepared:
    """Add the clock of the run. Raises Refused."""
    config = prepared.config
    needs = [Needs()]
    if config.clock.kind == REALTIME:
        with ranks.refuse_together():
            mine = measured(prepared.learner, prepared.nodes)
        if ranks.job is not None:
            mine = with_network(mine, ranks.job, prepared.vector_size, config.limits.step_timeout_s)
        needs = ranks.of_all(mine)
    sizes = [len(part) for part in prepared.parts]
    rehearsed = AS_DECLARED
    if (learner := prepared.learner) is not None and rehearsal.is_needed(config):
        rehearsed = ranks.of_first(lambda: rehearsal.floats_in_round(config, learner, sizes))
    with ranks.refuse_together():
        buffers = prepared.learner.buffers if prepared.learner else 0
        size, local = prepared.model_size, prepared.whole_size - prepared.model_size
        clock = clock_of(config, size, sizes, prepared.placement, needs, buffers, local, rehearsed)
    audits_now = audits_in_place(config, clock.pace.asynchronous, ranks.size)
    if prepared.learner and audits_now and wants_audit(config, prepared.vector_size):
        config = config.with_average(Recomputed(config.chosen.average))
    return replace(prepared, config=config, clock=clock)


class _Loaded(NamedTuple):
    """The data of a run.

    - parts, corrected: as in Prepared
    - remarks: sentences on what the data mean for privacy
    """

    data: Dataset
    parts: tuple[np.ndarray, ...]
    remarks: Sequence[str]
    corrected: frozenset[corrections.Correction]


def _loaded(config: Config, ranks: Ranks) -> _Loaded:
    """Load the data, and divide them among the nodes. Raises UsageError."""
    chosen = config.chosen
    with lack_of_memory.of_samples(chosen.data), corrections.recording() as corrected:
        data, parts = _distributed(config, load(chosen, split_seed_of(config.sections), ranks))
    _check_vocabulary(config, data, parts)
    remarks = privacy.check_data(config.sections, chosen, data, parts)
    return _Loaded(data, parts, remarks, frozenset(corrected))


def _footprint(config: Config, data: Dataset, parts: Sequence[np.ndarray]) -> Footprint:
    chosen, sizes = config.chosen, [len(part) for part in parts]
    found = footprint.of_data(chosen.model, chosen.task, chosen.learner.settings, data, sizes)
    return found._replace(is_exact=False) if config.model.local else found


def _with_learner(
    begun: float,
    config: Config,
    loaded: _Loaded,
    placement: Placement,
    rank: int,
    gpu: int | None = None,
) -> tuple[Prepared, int]:
    """Build the model. Returns the run and a checksum of the data.

    - gpu: which GPU of the machine to use; None: do not select one
    """
    chosen, seed, nodes = config.chosen, config.run.seed, placement.hosted[rank]
    data, parts, remarks, corrected = loaded
    census, counts = data.census, np.zeros((len(parts), 0), np.int64)
    if data.has_classes and chosen.task.is_classification:
        counts = census.train_classes if census else label_counts(data.train_y, parts, data.classes)
    # torch takes seconds to import, so everything that is cheap to check has been checked before.
    if gpu is not None:
        from healmpi.learning.learners.device import take_gpu

        take_gpu(gpu)
    shards, sizes = {node: parts[node] for node in nodes}, [len(part) for part in parts]
    if census:
        shards = dict(rows_by_owner(data.owners))  # type: ignore[arg-type]
    what = chosen.model, data, shards, sizes, chosen.task, config.run.cycles
    with lack_of_memory.of_learner(chosen.data, data):
        learner = chosen.learner.make(
            seed, config.model.initial, *what, config.privacy, config.model.local
        )
    # Without test samples of the owners, `own_accuracy` weights the classes of the common ones.
    by_owner = chosen.partition.needs_owners and (
        data.has_own_tests or not chosen.task.is_classification
    )
    if by_owner and data.owners is not None and data.test_owners is not None:
        learner.own_tests = {
            node: np.flatnonzero(np.isin(data.test_owners, data.owners[part]))
            for node, part in shards.items()
        }
    read: dict[str, Any] = {"data_read": data.summary(), "class_names": class_names(data)}
    is_shipped = data.is_benchmark and not (census or chosen.data.files())
    if not is_shipped:
        read |= stored_reading.facts(learner, data.train_extras)
    if remarks:
        read["privacy_remarks"] = "\n".join(remarks)
    if census:
        read |= local_data.facts(data)
    elif data.has_classes:
        largest = data.class_sizes(data.test_y).max()
        read["majority_accuracy"] = round(float(largest / len(data.test_y)), 4)
    # Distinguishes data sets without reading all samples.
    mark = 0
    targets = (census.train, census.test) if census else (data.train_y, data.test_y)
    for array in (*targets, data.mean, data.std):
        for block in lazy_rows.by_blocks(np.ascontiguousarray, array) if array.ndim else [array]:
            mark = zlib.crc32(block.data, mark)
    with lack_of_memory.of_samples(chosen.data):
        learner.keep_share()
    if config.model.local:
        learner = cast(Learner, LocalLayers(learner, config.model.local))
    sources = {f"samples{DIGEST}": data.digest} if data.digest else {}
    prepared = Prepared(
        begun, config, placement, rank, learner, parts, counts, Lockstep(), sources, "", read
    )
    return replace(prepared, corrected=corrected), zlib.crc32(data.digest.encode(), mark)


def _check_vocabulary(config: Config, data: Dataset, parts: Sequence[np.ndarray]) -> None:
    if config.learner.device == "cpu":
        batch = min(config.learner.batch_size, max(map(len, parts)))
        lack_of_memory.check_vocabulary(config.chosen.data, data, config.chosen.task, batch)


def _check_same_start(
    config: Config, ranks: Ranks, learner: Learner, data_mark: int, parts: Sequence[np.ndarray]
) -> None:
    """Raise Refused on all ranks if data, model or CPU capability differ from rank 0."""
    start, parameters = learner.newcomer(0, 0).data, repr(learner.model_hashes).encode()
    mine = {
        "data": data_mark,
        "partition": functools.reduce(
            lambda mark, part: zlib.crc32(part.tobytes(), mark), parts, 0
        ),
        "capability": provenance.capability(),
        "model": (learner.size, zlib.crc32(start), zlib.crc32(parameters)),
        "learner": learner.kind,
    }
    all_ranks = ranks.unless_same(mine)
    if not all_ranks:
        return
    # The hashes of single parameters are long, so they are sent only if a model differs.
    differ = any(one["model"] != mine["model"] for one in all_ranks)
    marks = ranks.broadcast(learner.model_hashes) if differ else {}
    with ranks.refuse_together():
        _refuse_difference(config, ranks.rank, mine, all_ranks[0], learner.model_hashes, marks)


def _refuse_difference(
    config: Config,
    rank: int,
    mine: dict[str, Any],
    first: dict[str, Any],
    marks: Mapping[str, str],
    first_marks: Mapping[str, str],
) -> None:
    """Raise UsageError for the first difference.

    - mine, first: checksums of this rank and of rank 0
    - marks, first_marks: hashes of the model's parameters on this rank and on rank 0; used only if
      the models differ
    """
    if mine["data"] != first["data"]:
        allowed = "expected the same samples on every rank: those of rank"
        label = config.chosen.choices["data"].label
        raise UsageError("data.dataset", label, f"{allowed} {rank} differ from those of rank 0")
    if mine["partition"] != first["partition"]:
        what = f"rank {rank} differs from rank 0"
        allowed = f"expected a partition that is the same on every rank: {what}"
        how = "take all random numbers from `rng`"
        raise config.chosen.choices["partition"].refusal(f"{allowed}; {how}")
    if mine["capability"] != first["capability"]:
        # Otherwise the last bits would depend on which rank hosts a node.
        name = "ATEN_CPU_CAPABILITY"
        allowed = (
            f"expected the same on every rank: rank {rank} uses {mine['capability']} instructions, but "
            f"rank 0 uses {first['capability']} (set it to the lowest of them: default, avx2 or avx512)"
        )
        raise UsageError(name, os.environ.get(name, "not set"), allowed)
    if mine["learner"] != first["learner"]:
        what = f"rank {rank} supports only {mine['learner']}, but rank 0 uses {first['learner']}"
        allowed = f"expected 'serial', since all ranks must use the same learner: {what}"
        raise UsageError("learner.kind", config.learner.kind, allowed)
    if mine["model"] != first["model"]:
        sizes = (
            f"its size or values differ ({mine['model'][0]} floats; rank 0 has {first['model'][0]})"
        )
        names = dict.fromkeys([*marks, *first_marks])
        changed = (name for name in names if marks.get(name) != first_marks.get(name))
        what = next((f"{name} differs" for name in changed), sizes)
        allowed = f"expected a model that is the same on every rank: on rank {rank} {what}"
        raise config.chosen.choices["model"].refusal(allowed)


# Custom classes.


def _marks(config: Config) -> dict[str, Any]:
    """Return the values that must be equal on all ranks, keyed by their name in error messages.

    Raises UsageError if a custom class contradicts its declarations.
    """
    chosen = config.chosen
    topology, rule = chosen.choices["topology"], chosen.choices["rule"]
    # The path of a file may differ between machines.
    found: dict[str, Any] = {
        name: value for name, value in chosen.sources().items() if not name.endswith("_file")
    }
    shared = set(chosen.topology.kinds) & set(chosen.rule.kinds)
    if shared:
        choice, other = (rule, "topology") if rule.own else (topology, "rule")
        allowed = f"its `kinds` must differ from those of the {other}; both have {_listed(shared)}"
        raise choice.refusal(allowed)
    if topology.own:
        with topology.called("overlay(start) and links(node)"):
            run = config.run
            mark = _topology_mark(chosen, run.nodes, run.seed, 1 - run.warmup_cycles)
            found["topology.factory: links"] = mark
    kinds = [f"{kind.name} {int(kind)}" for kind in chosen.kinds]
    return found | {"message kinds (in declaration order)": kinds}


def _topology_mark(chosen: Chosen, nodes: int, seed: int, cycle: int) -> int:
    """Check the overlay. Returns a checksum of all links, or 0 if they are not static."""
    topology, choice = chosen.topology, chosen.choices["topology"]
    overlay = topology.overlay(Start(0, range(nodes), cycle, streams.picker(seed, "overlay", 0, 0)))
    if not isinstance(overlay, Overlay):
        found = type(overlay).__name__
        raise choice.refusal(f"its overlay(start) must return a healmpi.node.Overlay, not {found}")
    # A rule with slices receives the messages of its overlay, and passes them on.
    direct = () if chosen.rule.needs == SLICES else topology.kinds
    handled = set(overlay.kinds).difference(topology.healing_kinds)
    ticks, kinds = (topology.ticks, overlay.ticks), map(_listed, (direct, handled))
    for name, (here, there) in {"ticks": ticks, "kinds": kinds}.items():
        if here != there:
            allowed = f"its `{name}` and those of its overlay must be the same"
            raise choice.refusal(f"{allowed}; they are {here} and {there}")
    offsets = list(overlay.offsets)
    if offsets != sorted({*offsets}) or any(not 0 <= offset <= overlay.ticks for offset in offsets):
        allowed = "the `offsets` of its overlay must be ascending and between 0 and its `ticks`"
        raise choice.refusal(f"{allowed} ({overlay.ticks}); they are {offsets}")
    if not isinstance(topology, Graph):
        return 0
    mark = 0
    for node in range(nodes):
        links = topology.links(node)
        others = {peer for peer in links if 0 <= peer < nodes and peer != node}
        if len(others) < len(links):
            allowed = (
                f"links({node}) must return distinct ids of other nodes, from 0 to {nodes - 1}"
            )
            raise choice.refusal(f"{allowed}; it returned {list(links)}")
        mark = zlib.crc32(repr(tuple(links)).encode(), mark)
    return mark


def _listed(kinds: Any) -> str:
    names = sorted({kind.name if isinstance(kind, Kind) else str(kind) for kind in kinds})
    return ", ".join(names) or "none"


# Data.


def load(chosen: Chosen, seed: int, ranks: Ranks | None = None) -> Dataset:
    """Load the data set. Errors of custom classes become UsageError.

    - ranks: with `data.local`, they all call this together; None: a single process
    """
    if chosen.local is None:
        data = _checked_data(chosen, seed)
    else:
        ranks = ranks or Ranks()
        peers = chosen.data.peers = Peers(ranks.of_all, has_others=ranks.size > 1)
        has_files = bool(chosen.local.hosted[ranks.rank])
        data = local_loading.loaded(peers, lambda: _checked_data(chosen, seed), has_files)
    if type(chosen.data).augment is not Data.augment:
        data = replace(data, augment=chosen.data.augment)
    if chosen.model.start is not None:
        data = chosen.model.start.adapt(data)
    return data.without_scaling() if chosen.data.unscaled else data


def _checked_data(chosen: Chosen, seed: int) -> Dataset:
    choice = chosen.choices["data"]
    if not choice.own:
        lack_of_memory.foresee(chosen.data)
    with choice.called(f"load({seed})", OSError, MemoryError):
        data = from_factory.converted(chosen.data.load(seed), chosen.data, seed)
    if not isinstance(data, Dataset):
        found = type(data).__name__
        allowed = "its load(seed) must return a healmpi.datasets.data.Dataset"
        raise choice.refusal(f"{allowed}, not {found}")
    data = share.left_on_disk(data)
    if choice.own or isinstance(chosen.data, UserData):
        try:
            data = soundness.checked(data, chosen.task)
        except UsageError:  # from lazy samples
            raise
        except ValueError as error:
            refusal = chosen.data.refused if isinstance(chosen.data, UserData) else choice.refusal
            raise refusal(str(error)) from error
    return data


def _distributed(config: Config, data: Dataset) -> tuple[Dataset, tuple[np.ndarray, ...]]:
    """The data as this run uses them, and the training samples of each node.

    Raises UsageError if the data do not fit the configuration.
    """
    chosen = config.chosen
    seed = split_seed_of(config.sections)
    data = augmented(data, config.data.augment)
    if config.data.validation_fraction:
        if data.sizes[0] < 2:
            raise config.data.refusal(
                "validation_fraction", "expected 0 with a single training sample"
            )
        data = data.with_validation(config.data.validation_fraction, seed)
    data = scored.limited(data, config.data.test_samples or chosen.data.test_samples(), seed)
    by_class = data.has_classes and chosen.task.is_classification
    if not by_class and plan.poisonings(config.fault_events()):
        allowed = "these attacks need class labels, and a task that is scored by its accuracy"
        raise UsageError("faults: behaviour", "flipped labels or a backdoor", allowed)
    if chosen.task.score_prefix == OWN and not by_class and not data.has_own_tests:
        allowed = f"expected {chosen.task.scores[0].name!r}, since the test samples have no owners"
        raise config.task.refusal("score", allowed)
    chosen.rule.check_samples(chosen.rule_settings, data.sizes[0])
    if chosen.local is not None:
        local_data.check(config, data)
        return data, local_data.parts(data)
    return data, _parts(chosen, data, config.run.nodes, config.run.seed)


def _parts(chosen: Chosen, data: Dataset, nodes: int, seed: int) -> tuple[np.ndarray, ...]:
    """The training samples of each node. Errors of a custom partition become UsageError."""
    choice = chosen.choices["partition"]
    with choice.called("assign(data, nodes, rng)", MemoryError):
        parts = chosen.partition.parts(data, nodes, seed)
    if not choice.own:
        return parts
    try:
        return checked(parts, len(data.train_y), nodes)
    except ValueError as error:
        raise choice.refusal(f"its assign(data, nodes, rng) must {error}") from error


def preview(config: Config, ranks: Ranks | None = None) -> tuple[str, Footprint | None]:
    """For `--dry-run`: describe the data set in one line, print its notes, and find the sizes.

    If its files are missing, or a custom data set fails to load, the line reports that instead, and
    there are no sizes. Raises UsageError if the run cannot use the data, or another of its files.

    - ranks: as for `load`; some errors are then Refused
    """
    with ranks.refuse_together() if ranks else contextlib.nullcontext():
        dry_run.check_files(config)
        privacy.check_run(config.sections)
    if not config.learns:
        return "none: this run trains no models", Footprint()
    chosen = config.chosen
    needs_samples = chosen.partition.needs_owners or dry_run.has_weights(config)
    if not needs_samples and config.privacy.unit == NONE and (known := chosen.data.summary()):
        return known, dry_run.footprint_of_synthetic(config)
    own, missing = chosen.choices["data"].own, chosen.data_files() is None
    try:
        with lack_of_memory.of_samples(chosen.data):
            data = load(chosen, split_seed_of(config.sections), ranks)
    except (UsageError, OSError) as error:
        if (own or missing) and chosen.local is None:
            return f"not read: {error}", None
        raise
    with lack_of_memory.of_samples(chosen.data):
        data, parts = _distributed(config, data)
    _check_vocabulary(config, data, parts)
    parameters = dry_run.check_weights(config, data)
    remarks = privacy.check_data(config.sections, chosen, data, parts)
    if ranks is None or ranks.rank == 0:
        for text in _data_notes(config, data.noting(*remarks)):
            note(text)
    sizes = _footprint(config, data, parts)
    if not sizes.floats:
        parameters = parameters or dry_run.count_parameters(config, data)
        sizes = sizes._replace(floats=parameters, trained_floats=parameters, is_exact=False)
    return data.summary(), sizes if sizes.floats else None


def class_names(data: Dataset) -> str:
    """Return the names of the classes as a JSON list that fits into an attribute."""
    names = list(data.labels or map(str, range(data.classes)))
    while len(text := json.dumps(names)) > LONGEST_ATTRIBUTE:
        del names[len(names) // 2 :]
    return text
