"""Compares results with reference results, and makes references of results (docs/classes.md)."""

import hashlib
import json
import math
import os
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.config.catalogue import DIGEST, IMPORTED
from healmpi.config.identity import Identity, decides
from healmpi.config.sections import REALTIME
from healmpi.files.atomic import write_whole
from healmpi.files.stored_options import changed, hash_of, with_stored_values
from healmpi.finished_runs.reference_file import Reference, Unusable, encoded
from healmpi.job.process import INVALID, VALID
from healmpi.results import info
from healmpi.results.integrity import damage_of
from healmpi.results.schema import ResultsError
from healmpi.results.scores import scores_of
from healmpi.settings import NOTHING, UsageError, plural, wrapped

FREE = ("learner.kind", "learner.device", "data.file", "data.folder")
"""Options that may differ from the reference although they affect bits.

The first two count as platform. Data files are compared by their content instead of their path.
"""

BITS = {
    "protocol": (
        *("cycles/alive", "cycles/is_hub", "cycles/trained", "cycles/messages_out"),
        *("cycles/messages_in", "cycles/bytes_out", "faults/cycle", "faults/node"),
        *("groups/members", "groups/outcome", "partition/sample_indices"),
    ),
    "models": ("cycles/model_crc32", "models/sha256"),
    "scores": ("cycles/accuracy", "cycles/scores", "cycles/loss", "cycles/train_loss"),
}
"""The tables that are compared bit by bit. Each entry has one digest."""

COUNTS = ("live_nodes", "hubs", "messages_per_cycle", "bytes_per_cycle")
"""The figures of merit that have an interval, besides the mean of the main score."""

OF_PROVENANCE = ("torch", "numpy", "learner", "threads_per_rank", "mkl_cbwr")
"""The attributes of /provenance that can affect bits."""


class Run(NamedTuple):
    """What is compared of a run.

    - configuration: hash of the options and files that must be the same
    - platform: everything else that can affect bits
    - bits: a digest for each entry of BITS; empty for a run on the wall clock
    - figures: the figures of merit that have an interval
    """

    configuration: str
    platform: dict[str, str]
    bits: dict[str, str]
    figures: dict[str, float]


# Results files.


def run_of(path: Path) -> Run:
    """Read a results file. Raises Unusable."""
    try:
        with info.open_run(path) as file, damage_of(path):
            summary, identity = file["summary"], info.identity_of(file)
            if len(reasons := summary.attrs["reasons"]):
                raise Unusable(f"{path} is not valid: {reasons[0]}")
            names = [f"{scores_of(file['cycles'])[0].name}_mean", *COUNTS]
            on_wall_clock = identity.config["clock"]["kind"] == REALTIME
            return Run(
                configuration_of(identity),
                _platform(file, identity),
                {} if on_wall_clock else {name: _digest(file, BITS[name]) for name in BITS},
                {name: float(summary[name][()]) for name in names if name in summary},
            )
    except ResultsError as error:
        raise Unusable(str(error)) from None


def configuration_of(identity: Identity) -> str:
    """Hash of the options and files that a run and its reference must share."""
    fixed = {
        option: value
        for title, values in with_stored_values(changed(identity.config)).items()
        for name, value in values.items()
        if title != "results" and decides(option := f"{title}.{name}") != NOTHING
        if option not in FREE
    }
    # After an edit in an imported file, a run is still compared with its reference.
    named = {name: one for name, one in identity.sources.items() if not name.startswith(IMPORTED)}
    files = {name: one for name, one in named.items() if name.endswith(DIGEST) and one}
    return hash_of(json.dumps([fixed, files], sort_keys=True))


def _platform(file: Any, identity: Identity) -> dict[str, str]:
    facts, ranks = file["provenance"].attrs, file["ranks"]
    found = {name: str(facts[name]) for name in OF_PROVENANCE if name in facts}
    found["python"] = str(facts.get("python", "")).rpartition(".")[0]
    found["libc"] = str(facts.get("platform", "")).partition("-with-")[2]
    found["device"] = str(identity.config["learner"]["device"])
    for name in ("cpu_model", "cpu_capability"):
        found[name] = ", ".join(sorted(set(ranks[name].asstr()[:]))) if name in ranks else ""
    return found


def _digest(file: Any, names: Sequence[str]) -> str:
    found = hashlib.sha256()
    for name in names:
        values: Any = file[name][...] if name in file else np.empty(0)
        if values.dtype.kind in "OS":
            found.update(b"\n".join(values.tolist()))
        elif values.dtype.kind == "f":
            # NaN has many bit patterns.
            found.update(np.where(np.isnan(values), np.float32("nan"), values).tobytes())
        else:
            # Traffic is summed over the kinds of messages, since a later version may list more.
            found.update((values.sum(2) if values.ndim == 3 else values).astype("<i8").tobytes())
    return found.hexdigest()[:16]


# Making references.


def write(files: Sequence[Path], out: Path, margin: float) -> None:
    """Write the runs as references. Raises UsageError and Unusable."""
    if os.path.lexists(out) or not out.parent.is_dir() or not os.access(out.parent, os.W_OK):
        raise UsageError("--write", str(out), "expected a new file in a folder that can be written")
    references: dict[str, Reference] = {}
    for path in files:
        run, name = run_of(path), f"{path.absolute().parent.name}/{path.stem}"
        if run.configuration in references:
            other = references[run.configuration].name
            raise UsageError("RESULTS", str(path), f"{other} has the same configuration")
        figures = {
            figure: _with_interval(value, margin)
            for figure, value in run.figures.items()
            if math.isfinite(value)
        }
        references[run.configuration] = Reference(name, *run[:3], figures)
    write_whole(out, encoded(list(references.values())))


def _with_interval(value: float, margin: float) -> list[float]:
    width = margin * max(1.0, abs(value))
    return [_rounded(one) for one in (value, value - width, value + width)]


def _rounded(value: float) -> float:
    """The value with the digits that a line `FOM name value unit` shows."""
    return float(f"{value:.6g}")


# The comparison.


def differences(run: Run, reference: Reference) -> list[str]:
    """Why a run does not agree with its reference; empty if it does."""
    found = []
    other = [name for name, digest in reference.bits.items() if run.bits.get(name) != digest]
    if other and run.platform == reference.platform:
        found.append(f"the bits of its {' and '.join(other)} differ on the reference's platform")
    for name, (_, low, high) in reference.figures.items():
        value = _rounded(run.figures.get(name, math.nan))
        if not low <= value <= high:
            found.append(f"{name} is {value:g}, outside of {low:g} to {high:g}")
    return found


def _why_no_bits(run: Run, reference: Reference) -> str:
    if not reference.bits:
        return "the wall clock gives other bits in each run"
    here, there = run.platform, reference.platform
    return "; ".join(
        f"{name} is {here.get(name, '')!r} instead of {there.get(name, '')!r}"
        for name in here | there
        if here.get(name) != there.get(name)
    )


def check(files: Sequence[Path], references: Sequence[Reference]) -> int:
    """Compare the runs, print the outcome and return the exit code."""
    known = {one.configuration: one for one in references}
    same, failed, agreeing = 0, 0, dict[str, str]()
    by_intervals = Counter[str]()
    for path in files:
        try:
            run, reference = _agreeing(path, known)
        except Unusable as error:
            print(wrapped(f"FAILED: {error}"))
            failed += 1
            continue
        agreeing[run.configuration] = reference.name.partition("/")[0]
        if reference.bits and run.bits == reference.bits:
            same += 1
        else:
            by_intervals[_why_no_bits(run, reference)] += 1
    print(f"same bits as the reference: {plural(same, 'run')}")
    for why, count in by_intervals.items():
        what = f"other bits, so only intervals were checked: {plural(count, 'run')}"
        print(wrapped(f"{what}, because {why}"))
    sets = Counter(one.name.partition("/")[0] for one in references)
    for name, count in Counter(agreeing.values()).items():
        print(f"{name}: {count} of its {plural(sets[name], 'reference')} matched")
    print(f"INVALID: {failed} of {plural(len(files), 'run')} failed" if failed else "VALID")
    print(f"FOM runs_with_same_bits {same} run")
    print(f"FOM runs_within_intervals {by_intervals.total()} run")
    return INVALID if failed else VALID


def _agreeing(path: Path, known: Mapping[str, Reference]) -> tuple[Run, Reference]:
    """A run and its reference. Raises Unusable unless they agree."""
    run = run_of(path)
    reference = known.get(run.configuration)
    if reference is None:
        raise Unusable(f"{path} has a configuration for which there is no reference")
    if found := differences(run, reference):
        raise Unusable(f"{path} differs from {reference.name}: {'; '.join(found)}")
    return run, reference
