"""Decides what a run does with the contents of its output path. No file is touched here."""

from dataclasses import dataclass
from pathlib import Path

from healmpi.config.identity import MAY_CHANGE, Identity
from healmpi.config.sections import REALTIME
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.checkpoints.checkpoint import Index, TooOld, Unusable
from healmpi.job.process import note
from healmpi.results.folder import PartsFolder, refusal
from healmpi.results.schema import SCHEMA_VERSION
from healmpi.runs import conversion
from healmpi.runs.options import Options
from healmpi.runs.output_path.contents import Contents, Results
from healmpi.settings import UsageError
from healmpi.state import record


@record
@dataclass(frozen=True, slots=True)
class Plan:
    """What a run does. It is the same on all ranks.

    - index: the checkpoint that it continues from; None: it starts from the beginning
    - converts: that checkpoint is of another number of ranks or version (runs/conversion.py)
    - only_merges: all parts are complete, so no cycle is left to run
    - replaces: an existing results file may be replaced
    - discards: existing parts may be removed if the run does not continue from them
    - other: how the run that wrote these parts differs from this one; empty if it does not
    """

    index: Index | None = None
    converts: bool = False
    only_merges: bool = False
    replaces: bool = False
    discards: bool = False
    other: str = ""


def to_resume(
    found: Contents, folder: PartsFolder, mine: Identity, ranks: int, options: Options
) -> Plan:
    """The plan of a run that continues what it finds, if it can. Raises UsageError and OSError."""
    if found.running:
        raise refusal(folder.out, "a run is writing there")
    if isinstance(found.unusable, OSError):
        raise found.unusable
    parts = found.parts
    replaced = None if options.force else _replaced(found.results, mine, folder.out)
    replaces = options.force or replaced is not None
    if parts is not None and parts.finished and not mine.difference(parts.identity):
        return Plan(only_merges=True, replaces=replaces, discards=True)
    other = "" if parts is None else mine.difference(parts.identity, MAY_CHANGE)
    if parts is not None and not other and mine.cycles < parts.identity.cycles:
        other = f"run.cycles was {parts.identity.cycles} but is now {mine.cycles}"
    index = _usable_index(found, folder, mine, options)
    if index is None and replaced is not None and replaced.complete:
        _announce_repetition(mine, folder.out, replaced.identity.cycles)
    schema = SCHEMA_VERSION if parts is None else parts.schema
    converts = index is not None and conversion.is_needed(index, schema, ranks, mine)
    # Without a checkpoint, the same run starts again and writes the same rows, so the old parts can
    # be removed. They can also be removed if they are unreadable.
    discards = options.force or not other
    return Plan(index, converts, replaces=replaces, discards=discards, other=other)


def _replaced(results: Results | None, mine: Identity, out: Path) -> Results | None:
    """The results that this run may replace; None if there are none, or they are its own already.

    Raises UsageError if they belong to another run or have more cycles.
    """
    if results is None:
        return None
    complete, there = results
    why = mine.difference(there, MAY_CHANGE)
    if not why and mine.cycles < there.cycles:
        has = "already has" if complete else "was configured for"
        allowed = (
            f"{out} {has} {there.cycles} cycles; use at least that many, or replace it with --force"
        )
        raise UsageError("run.cycles", mine.cycles, allowed)
    if not why and complete and mine.cycles == there.cycles and not _lacks_models(mine, there):
        why = mine.difference(there)
        if not why:
            return None
    if why:
        why = f"it exists already and belongs to another run: {why}"
        raise refusal(out, f"{why}; --force replaces it")
    return results


def _lacks_models(mine: Identity, there: Identity) -> bool:
    """Whether the runs differ only in that `there` has not stored its final models.

    The models can then be added by repeating the run. In real time the result is always False,
    since a repeated run yields different models.
    """
    table, known = mine.config, there.config
    results = known["results"]
    if results["save_models"] or table["clock"]["kind"] == REALTIME:
        return False
    with_models = {**known, "results": {**results, "save_models": True}}
    return not mine.difference(Identity(with_models, there.sources))


def _announce_repetition(mine: Identity, out: Path, cycles: int) -> None:
    """Announce that a complete run is repeated from the start, because its state was not kept.

    Raises UsageError in real time, where a repeated run yields different results.
    """
    if mine.config["clock"]["kind"] == REALTIME:
        why = "a real-time run cannot be extended, since repeating it gives different results"
        allowed = f"{out} has {cycles} cycles, and {why}; use {cycles}, or replace it with --force"
        raise UsageError("run.cycles", mine.config["run"]["cycles"], allowed)
    note(
        f"{out} has {cycles} cycles, but its state was not kept (--keep-state), so the run is "
        "repeated from the start; the file stays until the run is complete"
    )


def _usable_index(
    found: Contents, folder: PartsFolder, mine: Identity, options: Options
) -> Index | None:
    """The checkpoint to continue from, or None.

    Raises Unusable if there is one that this run can neither use nor replace.
    """
    try:
        if found.unusable is not None:
            raise found.unusable
        if found.index is not None:
            checkpoint.check(found.index, folder, mine)
        return found.index
    except Unusable as error:
        if options.force:
            return None
        if options.renew and isinstance(error, TooOld):
            note(f"{str(error).removesuffix(checkpoint.FORCE)}; the run starts again")
            return None
        raise
