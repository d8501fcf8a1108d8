"""Converts the checkpoint of other ranks, another placement or another version, for this run.

    read        each rank reads the states and parts that have its nodes, and builds its own state
    write       it writes its part, journal and state into PartsFolder.converted
    commit      the first rank writes their index there; from then on the new files count
    adopt       it moves them to their places (PartsFolder.adopt_converted)

A process that is killed before the commit leaves the old checkpoint as it was. After the commit,
the next command completes the move.
"""

import contextlib
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.clocks.realtime import journal
from healmpi.config.identity import MAY_CHANGE, Identity
from healmpi.engine.checkpoints import checkpoint, redistribution
from healmpi.engine.checkpoints.checkpoint import Index, Unusable
from healmpi.engine.checkpoints.migrations.hosts import Run, migrated
from healmpi.engine.checkpoints.redistribution import Source, has_died
from healmpi.job.process import note
from healmpi.job.ranks import Ranks, refresh
from healmpi.results import class_claim, hosting, rewriting
from healmpi.results.folder import PartsFolder
from healmpi.results.hosting import RANK_OF_NODES
from healmpi.results.integrity import FAULTS, Wrong, first_line, plain_attributes
from healmpi.results.parts import Part, open_part
from healmpi.results.schema import (
    CLASS,
    COMPUTED_DIFFERENTLY,
    DIFFERENT_FROM,
    EARLIER,
    EDITED,
    SCHEMA_VERSION,
)
from healmpi.runs import computation, rank_part, stored_reading
from healmpi.runs.preparation import Prepared
from healmpi.settings import plural
from healmpi.transport.interface import blocks
from healmpi.version import __version__

State = dict[str, Any]

DATA_DIFFER = "the samples are split or read differently"


def is_needed(index: Index, schema: str, ranks: int, mine: Identity) -> bool:
    """Whether this run can use a checkpoint only after a conversion.

    - schema: that of the checkpoint's parts
    """
    is_moved = index.sources.get(RANK_OF_NODES) != mine.sources.get(RANK_OF_NODES)
    is_judged_anew = index.sources.get(CLASS) != mine.sources.get(CLASS)
    # The parts must name edited files, and even an unused option can change their columns.
    is_edited = bool(Identity(mine.config, mine.sources).difference(index.identity, MAY_CHANGE))
    there = index.ranks, index.version, index.computation, index.healmpi, schema
    here = ranks, checkpoint.VERSION, computation.VERSION, __version__, SCHEMA_VERSION
    return is_moved or is_judged_anew or is_edited or there != here


@dataclass(frozen=True, slots=True)
class Conversion:
    """What this rank takes from a checkpoint.

    - saved: its new state; the rows and the journal that it refers to do not exist yet
    - parts: the parts that have its nodes, up to the checkpoint
    - journals: the journals that have its nodes, each with its length at the checkpoint
    - history: the group `provenance` of the first of the parts
    - data_differ: whether its nodes had other samples, or the run another test set
    """

    saved: State
    parts: list[Part]
    journals: dict[Path, tuple[int, int]]
    history: dict[str, Any]
    data_differ: bool


def read(
    prepared: Prepared, folder: PartsFolder, index: Index, examined: Mapping[Path, Part]
) -> Conversion:
    """Build the state of this rank. Nothing is written. Raises Unusable.

    - examined: parts that need not be examined again
    """
    nodes, count = prepared.nodes, prepared.config.run.nodes
    try:
        recorded = hosting.recorded(index.sources, count, index.ranks)
    except Wrong:
        raise Unusable(folder.index, "it is damaged (the ranks of the nodes do not fit)") from None
    before: Sequence[Sequence[int]] = recorded or blocks(count, index.ranks)
    # A rank without nodes needs only what all ranks share, and any state has that.
    wanted = set(nodes) or {0}
    mine = [rank for rank, one in enumerate(before) if not wanted.isdisjoint(one or (0,))]
    # A rank may need a thousandth of a state, so only what it uses is read into memory.
    states = {rank: checkpoint.read_state(folder, index, rank, mapped=True) for rank in mine}
    parts = [
        checkpoint.part_of(
            folder, index, rank, states[rank]["rows"], examined.get(folder.part(rank))
        )
        for rank in mine
    ]
    hosts = {rank: state["host"] for rank, state in states.items()}
    for rank in range(index.ranks):  # what all ranks share is only in the state of a survivor
        if not all(map(has_died, hosts.values())):
            break
        hosts.setdefault(rank, checkpoint.read_state(folder, index, rank, mapped=True)["host"])
    run = Run(prepared.config.rule, prepared.learner.buffers if prepared.learner else 0, index.step)
    try:
        hosts = {rank: migrated(host, index.version, run) for rank, host in hosts.items()}
        host = redistribution.state_for(
            nodes, [Source(before[at], hosts[at]) for at in sorted(hosts)]
        )
        lengths = {rank: hosts[rank].get("real_time", (None, None))[1] for rank in mine}
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        why = f"it is damaged (not a state of format {index.version}: {error!r:.100})"
        raise Unusable(folder.state(index.step, mine[0]), why) from None
    times = {name: max(one[name] for one in states.values()) for name in ("wall_s", "saving_s")}
    journals = {folder.journal(rank): length for rank, length in lengths.items() if length}
    with open_part(parts[0].path) as file:
        history = plain_attributes(file["provenance"])
    saved = {"cycle": index.cycle, "host": host} | times
    return Conversion(saved, parts, journals, history, _data_differ(prepared, parts))


def _data_differ(prepared: Prepared, parts: list[Part]) -> bool:
    """Compare the data with those in the parts. Raises Unusable if the rows cannot be continued."""
    now, differ = rank_part.partition(prepared), False
    if now is None or prepared.learner is None:
        return False
    for part in parts:
        with open_part(part.path) as file:
            indices, _, tested = rewriting.partition_of(file)
            before = plain_attributes(file["provenance"])
        if why := stored_reading.difference(before, prepared.data, with_samples=False):
            raise Unusable(part.path.parent, f"this version reads the data differently: {why}")
        scores = tuple(name for name, _, _ in prepared.learner.scores)
        for what, there, here in (
            ("number of classes", len(tested), len(now[2])),
            ("list of scores", part.attrs["scores"], scores),
        ):
            if there != here:
                why = f"this version reads the data differently: the {what} was {there}"
                raise Unusable(part.path.parent, f"{why} but is now {here}")
        same = map(
            np.array_equal, indices, (prepared.parts[node] for node in part.hosted), strict=False
        )
        differ |= not (all(same) and np.array_equal(tested, now[2]))
    return differ


def write(
    prepared: Prepared, ranks: Ranks, folder: PartsFolder, index: Index, taken: Conversion
) -> Index:
    """Replace the files of the checkpoint, on all ranks together. Returns its new index.

    The parts must be locked. Raises RunFailed.
    """
    new = folder.converted
    # With data.local, a correction may concern the files of only one rank.
    of_ranks = ranks.of_all(computation.differences(prepared, index.computation))
    differences = [*dict.fromkeys(text for texts in of_ranks for text in texts)]
    if ranks.anywhere(taken.data_differ):
        differences.append(DATA_DIFFER)
    history = _history(ranks.broadcast(taken.history), index, prepared, differences)
    with ranks.fail_together():
        if ranks.rank == 0:
            folder.drop_converted()
            new.path.mkdir(parents=True)
    with ranks.fail_together():
        refresh(folder.path)
        saved: State = taken.saved | {
            "rows": _write_part(prepared, ranks, new, index, taken, history)
        }
        if "real_time" in saved["host"]:
            length = _write_journal(prepared, folder, new.journal(ranks.rank), taken)
            saved["host"]["real_time"] = saved["host"]["real_time"][0], length
        digest = checkpoint.write_state(new, index.step, ranks.rank, saved)
    files = {name: one for name, one in index.sources.items() if name not in (RANK_OF_NODES, CLASS)}
    renewed = {RANK_OF_NODES, CLASS, *prepared.identity.edited}
    converted = replace(
        index,
        ranks=ranks.size,
        config=prepared.config.to_json(),
        sources=files | {name: one for name, one in prepared.sources.items() if name in renewed},
        states=tuple(ranks.of_all(digest)),
        version=checkpoint.VERSION,
        computation=computation.VERSION,
        healmpi=__version__,
    )
    with ranks.fail_together():
        if ranks.rank == 0:
            checkpoint.commit(new, converted)
            folder.adopt_converted()
            _announce(index, ranks, differences)
    refresh(folder.path)
    return converted


def _history(
    before: dict[str, Any], index: Index, prepared: Prepared, differences: list[str]
) -> dict[str, Any]:
    """Facts about the cycles up to the checkpoint. before: the group `provenance` of its parts."""

    def extended(name: str, text: str) -> str:
        return "; ".join(filter(None, (before.get(name), text)))

    found = {
        name: before[name]
        for name in ("started", COMPUTED_DIFFERENTLY, DIFFERENT_FROM, EDITED)
        if name in before
    }
    who = f"healmpi {index.healmpi} on {plural(index.ranks, 'rank')}"
    found[EARLIER] = extended(EARLIER, f"up to cycle {index.cycle}: {who}")
    if edits := prepared.identity.edits(index.identity):
        found[EDITED] = extended(EDITED, f"after cycle {index.cycle}: {edits}")
    if differences:
        text = f"from cycle {index.cycle + 1} on: {'; '.join(differences)}"
        found[COMPUTED_DIFFERENTLY] = extended(COMPUTED_DIFFERENTLY, text)
        found[DIFFERENT_FROM] = index.cycle + 1
    if claim := class_claim.stored_in(prepared.sources):
        found[CLASS] = claim.continuing(class_claim.stored_in(before)).text
    if DIFFERENT_FROM in found:
        # Runs with the same code must have the same bits, and no single code gives these.
        found["code"] = f"{index.run_id}+{prepared.code}"
    return found


def _announce(index: Index, ranks: Ranks, differences: list[str]) -> None:
    if index.ranks != ranks.size:
        before = f"the checkpoint was written by {plural(index.ranks, 'rank')}"
        note(f"{before}; the run continues on {ranks.size}")
    if differences:
        note(
            f"healmpi {index.healmpi} wrote the checkpoint, and from cycle {index.cycle + 1} on the "
            f"run is computed differently: {'; '.join(differences)}. Its numbers can differ from "
            "those of an uninterrupted run, and its results record this"
        )


def _write_part(
    prepared: Prepared,
    ranks: Ranks,
    new: PartsFolder,
    index: Index,
    taken: Conversion,
    history: rank_part.Facts,
) -> dict[str, int]:
    """Write the part of this rank up to the checkpoint. Returns its numbers of rows."""
    kinds = [kind.name for kind in prepared.config.chosen.kinds]
    tested = prepared.learner.tested if prepared.learner else np.zeros(0, np.int64)
    numbers = prepared.config.chosen.rule.recorded_numbers
    path = new.part(ranks.rank)
    with contextlib.closing(
        rank_part.created(prepared, ranks, path, index.run_id, history)
    ) as writer:
        try:
            rewriting.copy_rows(
                taken.parts, writer, rewriting.Layout(prepared.nodes, kinds, tested, numbers)
            )
        except OSError:
            raise
        except FAULTS as error:
            raise OSError(f"the parts cannot be converted ({first_line(error)})") from error
        rows = writer.progress()
        writer.sync()  # the old parts are about to be removed
    return rows


def _write_journal(
    prepared: Prepared, folder: PartsFolder, path: Path, taken: Conversion
) -> tuple[int, int] | None:
    """Write the journal of this rank up to the checkpoint. Returns its length, if there is one."""
    if not taken.journals:
        return None
    if not all(map(Path.exists, taken.journals)):
        # Only a replay needs it. Behind a first length of 0, later events do not count either.
        return 1, 1
    # No limit: what several ranks have recorded can exceed results.journal_mb.
    with contextlib.closing(journal.Journal(path, sys.maxsize)) as new:
        for old, length in taken.journals.items():
            try:
                mine = (one for one in journal.entries(old, length) if one.node in prepared.nodes)
                new.copy(mine, journal.kinds_in(folder.journals))
            except ValueError, LookupError:
                how = "remove it to continue the run, which then cannot be replayed"
                raise OSError(f"{old} is damaged; {how}") from None
        if new.full:
            raise OSError(f"there is no room for {path}")
        return new.state()
