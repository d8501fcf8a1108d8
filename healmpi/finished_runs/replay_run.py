"""Recomputes a real-time run from its journals, and compares the models with its results."""

from pathlib import Path
from typing import Any, NamedTuple

from healmpi.clocks.choose import links_of
from healmpi.clocks.realtime.journal import entries, pace_of
from healmpi.clocks.realtime.replay import Findings, Replay, differences
from healmpi.config import continuation
from healmpi.config.configuration import Config
from healmpi.engine import provenance
from healmpi.faults.kinds import Byzantine
from healmpi.files import stored_options
from healmpi.files.nesting import parse_json
from healmpi.finished_runs import same_data
from healmpi.messages import KIND_OF, named
from healmpi.results.folder import PartsFolder
from healmpi.results.info import open_run
from healmpi.results.schema import COMPUTED_DIFFERENTLY, UNRECORDED, has_secret_noise
from healmpi.runs import computation
from healmpi.settings import UsageError


class Report(NamedTuple):
    """The result of a replay.

    - good: whether the replay is complete and all models equal those of the run
    - text: the lines to print
    """

    good: bool
    text: str


class Processor(NamedTuple):
    """A type of processor. Another type can round differently.

    - model: its name
    - capability: the vector instructions that torch uses on it; empty without torch
    """

    model: str
    capability: str

    def __str__(self) -> str:
        return f"{self.model} ({self.capability})" if self.capability else self.model

    def differs_from(self, other: Processor) -> bool:
        """Whether the types are known to differ. An empty capability is unknown."""
        known_capabilities = {self.capability, other.capability} - {""}
        return self.model != other.model or len(known_capabilities) > 1


def replay(out: Path) -> Report:
    """Recompute a run.

    Raises UsageError if that is impossible, and ResultsError if the results are unreadable.
    """
    folder = PartsFolder(out)
    head = _head(folder)
    with open_run(out, False) as file:
        if file.attrs["run_id"] != head["run_id"]:
            allowed = f"the journals in {folder.journals} belong to a different run"
            raise UsageError("OUT.h5", str(out), allowed)
        crc, cycles = file["cycles/model_crc32"][:], file["cycles/cycle"][:].tolist()
        facts = dict(file["provenance"].attrs)
        processors = _processors(file["ranks"])
    if has_secret_noise(facts):
        allowed = "a run whose noise came from the operating system cannot be replayed"
        raise UsageError("OUT.h5", str(out), f"{allowed}; see privacy.randomness")
    prepared = same_data.prepared(out, facts, lambda: _config(out, head))
    config = prepared.config
    names = {kind.name for kind in KIND_OF.values()}
    kinds = {
        int(number): int(named(name)) for number, name in head["kinds"].items() if name in names
    }
    links = links_of(config, prepared.whole_size)
    played = Replay(config, prepared.learner, pace_of(head["pace"]), kinds, links)
    findings = played.play(entries(path) for path in folder.journals_there())
    wrong = differences(findings, crc, cycles)
    corrected = computation.differences(prepared, facts.get("computation", UNRECORDED))
    # Nodes that send other messages than those in the journal do not get as far as a wrong model.
    has_failed = bool(wrong or findings.left)
    if has_failed and (why := "; ".join(corrected) or facts.get(COMPUTED_DIFFERENTLY)):
        allowed = (
            "it cannot be replayed, since another version of healmpi computed the run or a part of "
            f"it, and this version computes it differently ({why})"
        )
        raise UsageError("OUT.h5", str(out), allowed)
    return _report(findings, wrong, processors)


def _config(out: Path, head: dict[str, Any]) -> Config:
    stored = stored_options.read(head["config"])
    try:
        config = continuation.resolved(stored, None)
    except UsageError as error:
        if not stored["data"]["local"]:
            raise
        allowed = "a run with data.local can be replayed only where the files of all owners are"
        raise UsageError("OUT.h5", str(out), f"{allowed} ({error})") from None
    if any(event.kind == Byzantine.name for event in config.fault_events()):
        allowed = "a run with Byzantine nodes cannot be replayed, because their changes to models are not recorded"
        raise UsageError("OUT.h5", str(out), allowed)
    return config


def _head(folder: PartsFolder) -> dict[str, Any]:
    try:
        return parse_json((folder.journals / "head.json").read_text(encoding="utf-8"))
    except OSError, ValueError:
        allowed = "expected the results of a run with clock.kind = 'realtime', with its journals in"
        raise UsageError("OUT.h5", str(folder.out), f"{allowed} {folder.journals}") from None


def _processors(ranks: Any) -> list[Processor]:
    """The types of processor in a file's group /ranks, as far as it records them."""
    if "cpu_model" not in ranks or "cpu_capability" not in ranks:
        return []
    rows = zip(ranks["cpu_model"].asstr()[:], ranks["cpu_capability"].asstr()[:], strict=True)
    # A rank that has died has an empty row.
    return sorted({Processor(model, capability) for model, capability in rows if model})


def other_processor_lines(processors: list[Processor]) -> list[str]:
    """Lines that name the run's processors and this one; none if they are of the same type."""
    here = Processor(provenance.cpu_model(), provenance.capability())
    if not any(processor.differs_from(here) for processor in processors):
        return []
    return [
        "The likely cause is another type of processor, which can round differently.",
        f"  the run:     {', '.join(map(str, processors))}",
        f"  this replay: {here}",
        "To rule that out, use one type of processor for all ranks and for the replay.",
    ]


def _report(
    findings: Findings, wrong: list[tuple[int, int]], processors: list[Processor]
) -> Report:
    lines = [f"{findings.events} events played, {len(findings.models)} models compared"]
    if wrong:
        cycle, node = wrong[0]
        first = f"the first is the model of node {node} in cycle {cycle}"
        lines.append(f"WRONG: {len(wrong)} models differ from those of the run; {first}")
        lines += other_processor_lines(processors)
    if findings.left:
        why = "because earlier events were not recorded"
        lines.append(f"INCOMPLETE: {findings.left} events cannot be replayed, {why}")
    if not findings.models:
        lines.append("INCOMPLETE: no model was evaluated, so there is nothing to compare")
    good = len(lines) == 1
    if good:
        lines.append("RIGHT: all models are the same bit by bit")
    return Report(good, "\n".join(lines))
