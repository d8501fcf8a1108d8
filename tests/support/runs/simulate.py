"""Runs a configuration without a results file, and returns all rows.

Most of the time of a small run goes into its files. `bits` returns everything that a run computes,
also on several ranks and if it is interrupted, for tests that compare runs.
"""

from __future__ import annotations

import functools
import itertools
import json
from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from healmpi.clocks.choose import host_of, transport_of
from healmpi.config.configuration import Config
from healmpi.engine import stop_conditions
from healmpi.engine.checkpoints import state_file
from healmpi.engine.host import Host
from healmpi.job.ranks import Ranks
from healmpi.learning.learners.learner import Learner
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.results.schema import SIMULATED
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.preparation import prepare


@dataclass
class Simulated:
    """The rows of a run."""

    config: Config
    learner: Learner | None
    rows: list[CycleRows]
    groups: list[GroupRow]
    faults: list[FaultRow]
    host: Host | None = None
    facts: dict[str, Any] = field(default_factory=dict)

    def column(self, name: str) -> np.ndarray:
        """Return a column as an array [cycles, nodes, ...]."""
        return np.array([getattr(row, name) for row in self.rows])

    def of_kinds(self, name: str, *kinds: Any) -> np.ndarray:
        """Return the traffic of these message kinds, [cycles, nodes, kinds]. Kinds that the run
        does not have count 0.
        """
        table, known = self.column(name), list(self.config.chosen.kinds)
        empty = np.zeros(table.shape[:2], table.dtype)
        return np.stack(
            [table[:, :, known.index(kind)] if kind in known else empty for kind in kinds], axis=2
        )

    def accuracy(self) -> np.ndarray:
        """Return the mean accuracy of the live nodes, [cycles]."""
        return np.nanmean(self.column("accuracy"), axis=1)

    @property
    def nodes(self) -> dict[int, Any]:
        return self.host.population.nodes

    @property
    def complaints(self) -> list[str]:
        """What the audit of the averages found."""
        return self.host.end_of_cycle.complaints


def simulate(*overrides: str) -> Simulated:
    return simulate_config(Config.load(None, overrides).resolve(1))


def simulate_config(
    config: Config,
    direct: bool = True,
    ranks: Ranks | None = None,
    saver: Any = None,
    saved: tuple[int, Any] | None = None,
) -> Simulated:
    """Run a configuration, on all ranks together.

    - direct: whether overlay steps and rounds may be computed without messages
    - saver: see engine/stop_conditions.py
    - saved: the cycle after which the run continues, and the state of its host
    """
    ranks = ranks or Ranks()
    prepared = prepare(config, ranks)
    config = prepared.config
    average = config.chosen.average.among_hubs
    transport = transport_of(
        prepared.clock,
        ranks.job,
        prepared.placement,
        prepared.vector_size,
        average,
        280.0,
        direct=direct,
    )
    found = Simulated(config, prepared.learner, [], [], [])

    def sink(rows, groups, faults) -> None:
        found.rows.append(rows)
        found.groups += groups
        found.faults += faults

    found.host = host_of(prepared.clock)(
        config, transport, prepared.nodes, prepared.learner, sink, lambda progress: None, saver
    )
    if saved is not None:
        found.host.resume(*saved)
    try:
        found.host.run()
    except stop_conditions.Stopped:
        return found
    found.host.finish()
    found.facts = transport.facts.counts
    assert transport.facts.faults == []
    return found


def check_valid(run: Simulated) -> None:
    """Check the conditions for VALID on the rows of a run."""
    assert len(run.rows) == run.config.run.cycles + run.config.run.warmup_cycles
    out, into, dropped = (
        run.column(name).sum(axis=1) for name in ("messages_out", "messages_in", "messages_dropped")
    )
    assert (out == into + dropped).all()
    members = {}
    for row in run.groups:
        assert members.setdefault(row.epoch, row.members) == row.members
    alive, trained = run.column("alive"), run.column("trained")
    assert np.isfinite(run.column("train_loss")[trained]).all()
    assert np.isfinite(
        run.column("loss")[run.config.run.warmup_cycles :][alive[run.config.run.warmup_cycles :]]
    ).all()
    assert run.host.end_of_cycle.audited and run.complaints == []


# All results of a run, for comparisons.

OF_ALL = ("cycle", "ticks", "time_s", "common_hubs", "disturbed")
"""Columns with one value for all nodes. The first rank's counts."""

UNCOMPARED = ("seconds", "simulated", *OF_ALL)
_OF_GROUPS = (
    *("cycle", "attempt", "node", "epoch", "coordinator", "outcome", "weight", "reused", "members"),
)


def bits(
    overrides: Sequence[str], ranks: Ranks | None = None, stops: Sequence[int] = ()
) -> dict[str, np.ndarray]:
    """Run a configuration, and return everything that it computes except durations.

    The averages of the run must have passed the audit. On other ranks than the first, the result is
    empty. stops: cycles after which the run is stopped and then resumed from its state.
    """
    ranks = ranks or Ranks()
    config = Config.load(None, overrides).resolve(ranks.size)
    pieces: list[Simulated] = []
    saved = None
    for last in [*stops, None]:
        saver = Interruption(last)
        pieces.append(simulate_config(config, ranks=ranks, saver=saver, saved=saved))
        saved = saver.saved
        if saved is None:  # the run has ended
            break
    host = pieces[-1].host
    assert host is not None and host.end_of_cycle.complaints == []
    mine = (
        [row for piece in pieces for row in piece.rows],
        [row for piece in pieces for row in piece.groups],
        [row for piece in pieces for row in piece.faults],
        host.result(False).digests,
        pieces[-1].facts,
    )
    parts = ranks.allgather(mine)
    return {} if ranks.rank else _joined(*zip(*parts, strict=True))


@functools.cache
def reference_bits(*overrides: str) -> dict[str, np.ndarray]:
    """Return the `bits` with which several tests compare their runs. They are computed once."""
    return bits(overrides)


def _joined(rows: Any, groups: Any, faults: Any, digests: Any, facts: Any) -> dict[str, np.ndarray]:
    """Return the results of all ranks as arrays."""
    found = {name: np.array([getattr(row, name) for row in rows[0]]) for name in OF_ALL}
    names = [one.name for one in fields(CycleRows) if one.name not in UNCOMPARED]
    for name in [*names, *SIMULATED]:
        cycles = [
            [row.column(name) for row in cycle]
            for cycle in zip(*rows, strict=True)
            if name != "views" or cycle[0].views is not None  # they are not always kept
        ]
        together = sum if name == "class_hits" else np.concatenate
        found[name] = np.array([together(parts) for parts in cycles])
    told = sorted(
        tuple(getattr(one, name) for name in _OF_GROUPS) for one in itertools.chain(*groups)
    )
    hit = sorted(
        (one.cycle, one.node, one.tick, one.kind, one.detail) for one in itertools.chain(*faults)
    )
    found |= {"groups": _text(told), "faults": _text(hit)}
    found["models"] = np.array([*itertools.chain(*digests)])
    found["communicators"] = np.array([sum(one.get("communicators_created", 0) for one in facts)])
    return found


def _text(rows: list[Any]) -> np.ndarray:
    return np.frombuffer(repr(rows).encode(), np.uint8)


class Interruption:
    """Stops a run after a cycle, and keeps its state as a checkpoint stores it.

    saved: the cycle and the state of the host
    """

    def __init__(self, last: int | None):
        self.saved: tuple[int, Any] | None = None
        self.stopper = SimpleNamespace(
            reason="a test",
            outlives_ranks=False,
            decide=lambda cycle, leads: (
                stop_conditions.STOP if cycle == last else stop_conditions.GO_ON
            ),
        )

    def save(self, step: int, cycle: int, value: Any, is_optional: bool) -> None:
        tree, arrays = state_file.encode(value())
        self.saved = cycle, state_file.decode_copy(json.loads(json.dumps(tree)), arrays)


def execute(overrides: Sequence[str], path: Path) -> Path:
    """Run a configuration in this process and return the path of its results file."""
    ranks = Ranks()
    prepared = prepare(Config.load(None, overrides).resolve(), ranks)
    return run_one.execute(prepared, ranks, path, lambda progress: None)


def until(
    overrides: Sequence[str], out: Path, last: int | None, ranks: Ranks | None = None
) -> Path:
    """Begin or resume a run, on all ranks together, and stop it after this cycle; None: at its end.

    In real time, several ranks stop a few cycles later.
    """
    ranks, stop = ranks or Ranks(), stop_conditions.stop_path(out)
    config = Config.load(None, overrides).resolve(ranks.size)
    prepared = prepare(OutputPath(out).continued(config, ranks), ranks)
    options = Options(resume=True, limits=stop_conditions.Limits(files=(stop,)))
    try:
        run_one.execute(
            prepared, ranks, out, lambda now: now.cycle == last and stop.touch(), options
        )
    except stop_conditions.Stopped as stopped:
        is_later = prepared.config.clock.kind == "realtime" and ranks.size > 1
        assert is_later or str(stopped).startswith(f"after cycle {last}:")
        if ranks.rank == 0:
            stop.unlink()
    else:
        assert last is None, "the run was not stopped"
    return out


def in_pieces(
    overrides: Sequence[str], folder: Path, stops: Sequence[int], name: str = "pieces.h5"
) -> Path:
    """Run a configuration that is stopped after each of these cycles and then resumed."""
    for last in [*stops, None]:
        until(overrides, folder / name, last)
    return folder / name
