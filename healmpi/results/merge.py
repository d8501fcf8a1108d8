"""Merges the parts of all ranks into one results file.

The file of a killed run contains the cycles that all readable parts have. Nodes of a missing or
unreadable part are marked as not alive, and their data are NaN or 0. The file is written under a
temporary name next to OUT and then renamed, so an incomplete OUT never exists. Merging the same
parts again gives the same file.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import h5py
import numpy as np

from healmpi.config.identity import Identity, text_of
from healmpi.files.atomic import replacing
from healmpi.results import merged_file
from healmpi.results.folder import PartsFolder
from healmpi.results.info import identity_of
from healmpi.results.integrity import FAULTS, first_line
from healmpi.results.parts import (
    FINISHED,
    EarlierVersion,
    Part,
    Run,
    collect,
    examine,
    open_part,
    plain_attributes,
    read_parts,
)
from healmpi.results.preflight import MERGED_SHARE, node_bytes
from healmpi.results.rewriting import BLOCK_ROWS, Layout, copy_rows, partition_of
from healmpi.results.schema import PART_FILES, ResultsError
from healmpi.results.writer import PartWriter


def merge(
    out: Path,
    *,
    remove_parts: bool,
    force: bool = False,
    note: Callable[[str], None] = lambda text: None,
) -> Path:
    """Create OUT from its parts. Returns OUT.

    - remove_parts: delete the parts if OUT contains all their data, that is, if every rank has
      finished and no part is damaged
    - force: replace an existing OUT
    - note: is called with a sentence for each damaged part

    Raises ResultsError if there are no parts, if OUT exists, if the parts do not belong together,
    or if OUT cannot be written. The parts are then kept.
    """
    folder = PartsFolder(out)
    try:
        if not folder.is_running():
            folder.adopt_converted()
        found = folder.parts()
    except OSError as error:
        raise ResultsError(f"{folder.path} cannot be read ({error.strerror})") from None
    if not found:
        owner = PartsFolder.owner(out)
        hint = f"; pass {owner} instead" if owner is not None else ""
        raise ResultsError(f"there are no parts of {out}: no {PART_FILES} in {folder.path}{hint}")
    if out.exists() and not force:
        raise ResultsError(
            f"{out} exists already; the parts are kept, and --force replaces the file"
        )
    wrong: list[str] = []

    def complain(text: str) -> None:
        wrong.append(text)
        note(text)

    with contextlib.ExitStack() as until_written:
        try:
            run = collect(folder.path)
        except EarlierVersion:
            run = collect(until_written.enter_context(_in_this_version(folder, complain)).path)
        for path, what in [*run.damage.values(), *run.nobodys]:
            complain(f"{path} {what}")
        _check_room(out, run)
        try:
            with replacing(out, folder.temporary) as temporary:
                merged_file.write(temporary, run)
        except FAULTS as error:
            why = getattr(error, "strerror", None) or first_line(error)
            raise ResultsError(
                f"{out} cannot be created from its parts ({why}); the parts are kept"
            ) from error
    if remove_parts and not wrong and (run.states == FINISHED).all():
        folder.remove()
    return out


FILLED_SHARE = 0.01
"""Compressed size of the rows of nodes whose part is missing, relative to their raw size.

These rows all hold the same value.
"""


def _check_room(out: Path, run: Run) -> None:
    """Raise ResultsError if the disk or the memory is too small.

    The file must fit on the disk, and a row of its tables into memory.
    """
    views = max(part.committed["views"] for part in run.parts)
    reports = sum(part.committed["groups"] for part in run.parts)
    hosted, ranks = sum(part.count for part in run.parts), len(run.states)
    row, view_bytes = node_bytes(len(run.attrs["kinds"])), 4 * run.attrs["view_size"]
    of_node = len(run.cycles) * row + views * view_bytes
    filled = (run.nodes - hosted) * of_node + 4 * reports * run.attrs["hub_count"] + ranks * 1024
    needed = int(hosted * of_node * MERGED_SHARE + filled * FILLED_SHARE)
    row = 4 * run.nodes * max(row, view_bytes) + 1024 * ranks
    free, memory = (
        shutil.disk_usage(out.parent).free,
        os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
    )
    for what, count, there in (("of disk space", needed, free), ("of memory", row, memory)):
        if count > there:
            size = f"about {count / 1e9:.1f} GB {what}, but only {there / 1e9:.1f} GB are available"
            raise ResultsError(
                f"{out} cannot be created from its parts: they claim {run.nodes} nodes "
                f"on {len(run.states)} ranks, which need {size}"
            )


@dataclass(frozen=True, slots=True)
class PartsState:
    """The state of the parts of a run.

    - identity: identifies the run
    - finished: whether all ranks have finished and their parts are undamaged
    - ended: whether all parts that still exist are complete; some may have been removed
    - schema: their schema version
    - examined: the readable parts
    """

    identity: Identity
    finished: bool
    ended: bool
    schema: str
    examined: Mapping[Path, Part] = field(default_factory=dict, compare=False)


def state_of_parts(out: Path, only_first: bool = False) -> PartsState | None:
    """The state of the parts of OUT; None if there are no readable ones. Raises OSError.

    - only_first: if the part of rank 0 is readable, answer as if it were the only one left
    """
    folder = PartsFolder(out)
    parts, errors = read_parts([folder.part(0)] if only_first and folder.part(0).exists() else [])
    if not parts:
        parts, errors = read_parts(folder.parts())
    if not parts:
        return None
    ended = not errors and all(part.state == FINISHED for part in parts)
    whole = ended and len(parts) == int(parts[0].attrs["ranks"])
    with open_part(parts[0].path) as file:
        identity = identity_of(file)
    examined = {part.path: part for part in parts}
    return PartsState(identity, whole, ended, parts[0].attrs["schema_version"], examined)


# Convert the parts of a killed run that an earlier version of healmpi wrote.


class _Kind(NamedTuple):
    name: str
    carries_model: bool


@contextlib.contextmanager
def _in_this_version(folder: PartsFolder, note: Callable[[str], None]) -> Iterator[PartsFolder]:
    """Context manager: a temporary folder with the parts converted to the current schema.

    - note: is called with a sentence for each damaged part

    Raises ResultsError if something cannot be read or written.
    """
    copy = PartsFolder(folder.temporary)
    try:
        for path in folder.parts():
            try:
                known = examine(path)
            except ResultsError as error:
                note(str(error))
                continue
            if known.damage is not None:
                note(str(known.damage))
            try:
                _write_again(path, known, copy.path / path.name)
            except FAULTS as error:
                raise ResultsError(
                    f"{path} cannot be converted to a part of this version ({first_line(error)})"
                ) from error
        yield copy
    finally:
        shutil.rmtree(copy.path, ignore_errors=True)


def _write_again(path: Path, known: Part, target: Path) -> None:
    with open_part(path) as file:
        attrs, config = known.attrs, plain_attributes(file["config"])
        kinds = [_Kind(name, name in attrs["kinds_carrying_models"]) for name in attrs["kinds"]]
        nodes, partition = known.hosted, partition_of(file)
        units, higher = attrs["score_units"], attrs["scores_to_maximize"]
        scores = [(n, unit, n in higher) for n, unit in zip(attrs["scores"], units, strict=True)]
        writer = PartWriter(
            target,
            rank=attrs["rank"],
            ranks=attrs["ranks"],
            nodes=nodes,
            total_nodes=int(attrs["total_nodes"]),
            config_json=config["json"],
            config_toml=config["toml"],
            config_changed=text_of(json.loads(config["json"])),
            config_hash=attrs["config_hash"],
            title=attrs.get("title") or json.loads(config["json"])["run"]["algorithm"],
            scenario=attrs.get("scenario", "the plan is not described"),
            kinds=kinds,  # type: ignore[arg-type]
            view_size=int(attrs["view_size"]),
            hub_count=int(attrs["hub_count"]),
            flush_every=BLOCK_ROWS,
            provenance=plain_attributes(file["provenance"]),
            run_id=attrs["run_id"],
            partition=partition,
            scores=scores,
        )
        try:
            tested = np.zeros(0, np.int64) if partition is None else partition[2]
            copy_rows([known], writer, Layout(nodes, attrs["kinds"], tested))
            if known.finished:
                models = file.get("models")
                # Up to schema 1.1 both are in the root.
                digests, parameters = (
                    (models["sha256"], models.get("parameters"))
                    if isinstance(models, h5py.Group)
                    else (file["sha256"], models)
                )
                writer.finish(
                    model_digests=[one.decode() for one in digests[:].tolist()],
                    models=None if parameters is None else parameters[:],
                    rank_facts=plain_attributes(file["facts"]),
                    audit=attrs.get("audit", ()),
                    audited=bool(attrs.get("audited", 0)),
                    survivors_finished=bool(attrs.get("survivors_finished", 0)),
                )
        finally:
            writer.close()
