"""Describes a results file for people who do not know the run (`healmpi info`).

The verdict and the figures of merit are read from the file; `verdict.conclude` recomputes them.
"""

import dataclasses
import functools
import json
import shlex
import stat
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from healmpi.config.configuration import Config
from healmpi.config.identity import Identity
from healmpi.files.nesting import parse_json
from healmpi.files.stored_options import Table, by_name, changed, config_hash, unused_in
from healmpi.results import class_claim, curves, healing, peer_log, printable, reader
from healmpi.results.caveats import as_it_ran
from healmpi.results.folder import PartsFolder
from healmpi.results.integrity import attribute_of, damage_of
from healmpi.results.schema import GROUP_OUTCOMES, FigureOfMerit, ResultsError, bounded, figures_in
from healmpi.results.scores import TESTED_ON, leading_score_of, prefix_of, scores_of
from healmpi.results.upgrade import Upgraded
from healmpi.settings import UsageError, plural, wrapped

SHOWN_CYCLES = 10
SHOWN_FAULTS = 8
SHOWN_REASONS = 10

BLOCK_VALUES = 2**18
"""Values of a table that are read at once."""

LONGEST_LINE = 4000
"""Maximum number of characters in a line."""

_INDEX_BYTES = 2**24
"""Largest checkpoint index that is read for an error message."""


def describe(path: Path, *, verify: bool = True) -> str:
    """A summary in about forty lines.

    - verify: whether to check the SHA-256 of all data

    Raises ResultsError.
    """
    if peer_log.is_peer_log(Path(path)):
        return peer_log.describe(Path(path))
    with open_run(Path(path), verify) as file, damage_of(path):
        return _describe(Upgraded(file), True)


def conclusion(
    path: Path, *, verify: bool = True, new: bool = False
) -> tuple[list[str], list[FigureOfMerit]]:
    """The stored reasons for INVALID (empty: VALID) and the figures of merit.

    - verify: whether to check the SHA-256 of all data
    - new: whether this job has written or checked the file, which then needs no check

    Raises ResultsError.
    """
    return _read(path, _conclusion, verify, new)


def ending(path: Path, *, new: bool = False) -> tuple[str, tuple[list[str], list[FigureOfMerit]]]:
    """Return a pair: the summary (without verdict or figures of merit) and the `conclusion`.

    - new: whether this process has just written the file, which then needs no check

    Raises ResultsError.
    """
    return with_conclusion(path, lambda file: _describe(file, False), new=new)


def with_conclusion[Value](
    path: Path, work: Callable[[Any], Value], *, verify: bool = True, new: bool = False
) -> tuple[Value, tuple[list[str], list[FigureOfMerit]]]:
    """Like `ending`, with what `work` reads from the open file in place of the summary."""
    return _read(path, lambda file: (work(file), _conclusion(file)), verify, new)


def identity(path: Path, *, verify: bool = True) -> tuple[bool, Identity]:
    """Whether the run is complete, and its identity. Raises ResultsError."""
    return _read(path, lambda file: (bool(file.attrs["complete"]), identity_of(file)), verify)


def identity_of(file: h5py.File) -> Identity:
    """The identity of the run in an open results file or part."""
    return Identity.stored(file["config"].attrs["json"], file["provenance"].attrs)


def claim_of(file: Upgraded) -> class_claim.Claim | None:
    """The class as which the run in an open results file was started; None if there is none."""
    is_valid = not len(file["summary"].attrs["reasons"])
    return class_claim.of_results(file["provenance"].attrs, file.attrs["complete"], is_valid)


def notes_of(file: Upgraded) -> list[str]:
    """The notes of an open results file, without that on its class, which is shown apart."""
    claim = claim_of(file)
    on_class = bounded([class_claim.statement([claim])]) if claim else []
    return [note for note in file["summary"].attrs.get("notes", ()) if note not in on_class]


def _read[Value](
    path: Path, work: Callable[[Any], Value], verify: bool, new: bool = False
) -> Value:
    """Like the report, this skips the digests of a file whose bytes are as they were written."""
    path = Path(path)
    if new:
        with _open_new(path) as file, damage_of(path):
            return work(Upgraded(file))
    _check_exists(path)
    with reader.open_unchecked(path) as file, damage_of(path):
        root = reader.root_as_written(path, file)
        return work(Upgraded(reader.checked_root(path, file, verify) if root is None else root))


def _open_new(path: Path) -> h5py.File:
    try:
        return reader.open_file(path, "r")
    except OSError:
        return open_run(path)  # it says what has become of the file


def _describe(file: Upgraded, figures: bool) -> str:
    conclusions = (_verdict_lines, _note_lines, _figure_lines) if figures else (_note_lines,)
    start, course = (_heading, _data, _differences, _origin), (_score_lines, _fault_lines)
    end = _group_lines, _ledger_lines, _healing_lines, _class_lines
    parts = (*start, *conclusions, *course, *end)
    return "\n".join(_shown(line) for part in parts for line in part(file))


def _shown(line: str) -> str:
    """Escape control characters and limit the length, since texts in a file can be anything."""
    rest = f" ... ({len(line)} characters)" if len(line) > LONGEST_LINE else ""
    return wrapped(printable(line, LONGEST_LINE) + rest)


def _facts(group: Any) -> dict[str, Any]:
    """The attributes of a group. h5py returns texts of fixed length as bytes."""
    return {
        name: printable(value, None) if isinstance(value, bytes) else value
        for name, value in group.attrs.items()
    }


def _conclusion(file: Upgraded) -> tuple[list[str], list[FigureOfMerit]]:
    return list(map(str, file["summary"].attrs["reasons"])), _stored_figures(file)


def _stored_figures(file: Upgraded) -> list[FigureOfMerit]:
    group = file["summary"]
    return [
        FigureOfMerit(name, float(group[name][()]), str(attribute_of(group[name], b"unit")))
        for name in figures_in(file)
        if name in group
    ]


# Open a file, or say what to do if there are only parts.


def open_run(path: Path, verify: bool = True) -> h5py.File:
    """Like `reader.open_results`. If the file does not exist, the error says what to do."""
    _check_exists(path)
    return reader.open_results(path, verify)


def _check_exists(path: Path) -> None:
    if path.is_dir():
        owner = PartsFolder.owner(path)
        if owner is not None:
            raise ResultsError(
                f"{path} is the parts folder of a run, not a results file: {_what_to_do(owner)}"
            )
        raise ResultsError(f"{path} is a folder, not a results file")
    if path.exists():
        return
    if PartsFolder(path).path.is_dir():
        raise ResultsError(
            f"{path} does not exist, but the parts of its run do: {_what_to_do(path)}"
        )
    raise ResultsError(f"{path} does not exist")


def _what_to_do(path: Path) -> str:
    """What the user can do if only the parts of a results file exist."""
    folder = PartsFolder(path)
    if folder.is_running():
        command = shlex.join(["healmpi-report", str(folder.path)])
        return f"the run is in progress; `{command}` shows its current state"
    saved = _saved_cycle(folder)
    if saved is not None:
        return (
            f"the run stopped, and its state after cycle {saved} is saved. To "
            "continue it, repeat the command (add --resume to `healmpi run`)"
        )
    return f"run `{folder.merge_command}`"


def _saved_cycle(folder: PartsFolder) -> str | None:
    """The cycle of the checkpoint, such as '3' or '3 of 8'; None without a checkpoint.

    Only for messages: engine/checkpoints/checkpoint.py checks the index before a run resumes.
    """
    try:
        if not stat.S_ISREG(folder.index.lstat().st_mode):
            return None
        with folder.index.open("rb") as stream:
            index = parse_json(stream.read(_INDEX_BYTES))
        run = parse_json(index["config"])["run"]
        cycle, cycles = index["cycle"], run["cycles"]
    except OSError, ValueError, TypeError, KeyError:
        return None
    if type(cycle) is not int or type(cycles) is not int:
        return None
    return str(cycle) if run.get("seconds") or run.get("megabytes") else f"{cycle} of {cycles}"


# Lines about the configuration.


def _heading(file: Upgraded) -> list[str]:
    table = identity_of(file).config
    run, data = (table.get(name, {}) for name in ("run", "data"))
    nodes, ranks = (plural(int(file.attrs[f"{one}s"]), one) for one in ("node", "rank"))
    cycles = plural(len(file["cycles/cycle"]), "cycle")
    what = f"{_title(file, table)}: {nodes} on {ranks}, {cycles}"
    if run.get("warmup_cycles"):
        what += f" ({run['warmup_cycles']} of warm-up)"
    if file["partition/sample_indices"].shape[0]:
        what += (
            f", {_chosen(table, 'model')} on {_chosen(table, 'data', 'dataset')} "
            f"({table.get('partition', {}).get('factory') or data.get('partition')})"
        )
    overlay = f"{_chosen(table, 'topology')} with views of {file.attrs['view_size']} at most"
    if file.attrs["hub_count"]:
        overlay += f", {plural(int(file.attrs['hub_count']), 'hub')} wanted"
    # Scripts search for the hash after this word, so it has a line of its own, which is never
    # wrapped.
    return [what, f"{overlay}, seed {run.get('seed')}", f"configuration {config_hash(table)}"]


def _data(file: Upgraded) -> list[str]:
    """Describe the data set and its majority-class baseline, as far as they are recorded."""
    facts = _facts(file["provenance"])
    lines = [f"data: {facts['data_read']}"] if facts.get("data_read") else []
    if TESTED_ON in facts:
        lines.append(f"all scores are computed on {facts[TESTED_ON]}")
    if "majority_accuracy" in facts:
        share = float(facts["majority_accuracy"])
        lines.append(f"always choosing the most frequent class has accuracy {share:.4f}")
    return lines + str(facts.get("privacy_remarks", "")).splitlines()


def _title(file: Upgraded, table: Table) -> str:
    title = _facts(file)["title"]
    return f"{_chosen(table, 'topology')}+{_chosen(table, 'rule')}" if title == "custom" else title


def _chosen(table: Table, section: str, name: str = "name") -> str:
    """The custom class that a section names, or else the value of its option `name`."""
    values = table.get(section, {})
    return values.get("factory") or values.get(name, "?")


_SHOWN = (
    ("run", "nodes"),
    ("data", "dataset"),
    ("run", "algorithm"),
    ("topology", "name"),
    ("rule", "name"),
)
"""Options that the heading shows. They are not listed again as differences."""


def _differences(file: Upgraded) -> list[str]:
    """Options that differ from their defaults and do not follow from the heading."""
    table = identity_of(file).config
    usual = _defaults(table, int(file.attrs["ranks"]))
    defaults = usual.to_table()
    defaults["clock"]["kind"] = Config().clock.kind
    brief = changed(table)  # an entry of the fault plan has the fields of all kinds of faults
    # An option without an effect is stored with its first default, whatever today's is.
    idle = (unused_in(file["provenance"].attrs) or usual.unused) - by_name(brief).keys()
    found = [
        f"  {section}.{name} = {json.dumps(brief.get(section, {}).get(name, value))}"
        for section, values in table.items()
        for name, value in values.items()
        if (section, name) not in _SHOWN and defaults.get(section, {}).get(name) != value
        if f"{section}.{name}" not in idle
    ]
    if not found:
        return ["all other options have their defaults"]
    return ["options that differ from their defaults:", *found]


def _defaults(table: Table, ranks: int) -> Config:
    """The defaults of a run with this heading and clock."""
    # The file may contain options of another version, or name a custom class that is not available.
    for options in ((*_SHOWN, ("clock", "kind")), _SHOWN[:2]):
        known: dict[str, dict[str, Any]] = {}
        for section, name in options:
            if name in table.get(section, {}):
                known.setdefault(section, {})[name] = table[section][name]
        try:
            return Config.from_table(known).resolve(ranks)
        except UsageError:
            continue
    return Config()


def _origin(file: Upgraded) -> list[str]:
    facts = _facts(file["provenance"])
    known = [
        f"{name} {facts[name]}"
        for name in ("healmpi", "python", "torch", "world", "mpi_library")
        if name in facts
    ]
    lines = [f"started {facts['started']}, {', '.join(known)}"] if "started" in facts else []
    hosts = file["ranks"].get("host", np.zeros(0))[:].tolist()
    if hosts := sorted({printable(host) for host in hosts if host}):
        more = f" and {len(hosts) - 5} more hosts" if len(hosts) > 5 else ""
        lines.append(f"on {', '.join(hosts[:5])}{more}")
    return lines


# Lines about the course of the run.


def _verdict_lines(file: Upgraded) -> list[str]:
    reasons = file["summary"].attrs["reasons"]
    audit = "averages audited" if file.attrs["audited"] else "averages not audited"
    whole = "complete" if file.attrs["complete"] else "NOT complete"
    lines = ["", f"verdict: {file['summary'].attrs['verdict']} ({whole}, {audit})"]
    lines += [f"  - {reason}" for reason in reasons[:SHOWN_REASONS]]
    if len(reasons) > SHOWN_REASONS:
        lines.append(f"  - and {len(reasons) - SHOWN_REASONS} more")
    return lines


def _note_lines(file: Upgraded) -> list[str]:
    return [f"  note: {note}" for note in notes_of(file)]


def _class_lines(file: Upgraded) -> list[str]:
    """A paragraph of its own, which jobs/main.sh looks for."""
    claim = claim_of(file)
    return ["", class_claim.statement([claim])] if claim else []


def _figure_lines(file: Upgraded) -> list[str]:
    lines = ["", "figures of merit:"]
    for name, value, unit in map(dataclasses.astuple, _stored_figures(file)):
        lines.append(f"  {name:<26}{value:>14.6g} {'' if unit == '1' else unit}".rstrip())
    return lines


def _score_lines(file: Upgraded) -> list[str]:
    """The score of the run, and numbers of live nodes and hubs.

    Shows evenly spaced cycles, chosen from the evaluated ones if there are any.
    """
    group = file["cycles"]
    attacks = curves.Attacks(file["faults"], int(file.attrs["nodes"]))
    score_in = functools.partial(_score, group, prefix_of(file), attacks)
    evaluated = np.concatenate([score_in(rows).count for rows in row_blocks(group)])
    rows = np.flatnonzero(evaluated) if evaluated.any() else np.arange(len(evaluated))
    shown = np.unique(
        rows[np.linspace(0, len(rows) - 1, min(SHOWN_CYCLES, len(rows))).round().astype(int)]
    )
    cycles, times = group["cycle"][:], group["time_s"][:]
    simulated = bool(shown.size and np.isfinite(times[shown]).all())
    name = leading_score_of(file).name
    width = max(10, len(name) + 2)
    middle = f"{name:>{width}}{'spread':>9}" if evaluated.any() else ""
    seconds = f"{'seconds':>10}" if simulated else ""
    lines = [f"  {'cycle':>8}{seconds}{middle}{'live':>8}{'hubs*':>7}"]
    for row in shown:
        one = slice(row, row + 1)
        main = score_in(one)
        live, hubs = curves.live_and_hubs(curves.block_of(group, ("alive", "is_hub"), one))
        middle = f"{main.mean[0]:>{width}.4f}{main.std[0]:>9.4f}" if evaluated[row] else ""
        seconds = f"{times[row]:>10.2f}" if simulated else ""
        lines.append(f"  {cycles[row]:>8}{seconds}{middle}{live.sum():>8}{hubs.sum():>7}")
    clock = ["  seconds are those of the run's clock"] if simulated else []
    return ["", *lines, "  * nodes that consider themselves hubs", *clock]


def _score(group: Any, prefix: str, attacks: curves.Attacks, rows: slice) -> curves.OverNodes:
    block = curves.block_of(group, (*curves.ALL_SCORE_TABLES, "alive", "cycle"), rows)
    block = curves.scored_with(block, scores_of(group), prefix)
    return curves.fair_score(block, attacks.honest(block["alive"], block["cycle"]))


def row_blocks(cycles: Any) -> list[slice]:
    """The rows of /cycles in blocks. A run without cycles has one empty block."""
    count, nodes = cycles["alive"].shape
    step = max(1, BLOCK_VALUES // nodes)
    return [slice(start, start + step) for start in range(0, count or 1, step)]


def _fault_lines(file: Upgraded) -> list[str]:
    group = file["faults"]
    columns = [group[name][:].tolist() for name in ("cycle", "node", "kind", "detail")]
    of_ranks = file["ranks"].get("incident", np.zeros(0))[:].tolist()
    incidents = [f"  {printable(text, None)}" for text in of_ranks if text]
    if not columns[0]:
        return (
            ["", "faults: none planned", *_first(incidents)] if incidents else ["", "faults: none"]
        )
    events: Counter[tuple[int, bool, str, str]] = Counter()
    for cycle, node, kind, detail in zip(*columns, strict=True):
        # Ignore details that end in a number, such as an incarnation: they differ from node to
        # node.
        said = printable(detail, None)
        said = "" if node >= 0 and said[-1:].isdigit() else said
        events[cycle, node >= 0, printable(kind), said] += 1
    hit = sum(node >= 0 and kind != b"restart" for node, kind in zip(*columns[1:3], strict=True))
    plan = as_it_ran(_facts(file["faults"])["scenario"], _facts(file["provenance"]))
    planned = f" ({'planned: ' if incidents else ''}{plan})" if plan else ""
    lines = [_fault_line(*event, number) for event, number in sorted(events.items())]
    return ["", f"faults: {plural(hit, 'node')} hit{planned}", *_first(lines), *_first(incidents)]


def _first(lines: list[str]) -> list[str]:
    """The first lines about faults, and how many more there are."""
    more = len(lines) - SHOWN_FAULTS
    return lines[:SHOWN_FAULTS] + [f"  ... and {plural(more, 'more event')}"] * (more > 0)


def _fault_line(cycle: int, hits: bool, kind: str, detail: str, number: int) -> str:
    """Describe the faults of one kind in one cycle.

    - hits: whether nodes were hit; if not, the line is a remark about the fault plan
    """
    if hits:
        what = f"{kind} of {plural(number, 'node')}{f' ({detail})' if detail else ''}"
    else:
        what = detail if kind == "none" or kind in detail else f"{kind} of {detail}"
    return f"  cycle {cycle}: {what}"


def _group_lines(file: Upgraded) -> list[str]:
    group = file["groups"]
    sizes, outcomes = group["size"][:], group["outcome"][:]
    if not len(sizes):
        return ["hub groups: none"]
    counts = zip(GROUP_OUTCOMES, np.bincount(outcomes, minlength=len(GROUP_OUTCOMES)), strict=False)
    by_outcome = ", ".join(f"{name} {count}" for name, count in counts if count)
    reports = f"{plural(len(sizes), 'report')} of members ({by_outcome})"
    return [f"hub groups: {reports}, {sizes.min()} to {sizes.max()} members"]


def _healing_lines(file: Upgraded) -> list[str]:
    figures = {figure.name: figure.value for figure in _stored_figures(file)}
    has_hubs = file["provenance"].attrs.get(healing.HEALED_BY) == healing.SAME_HUBS
    sentence = healing.sentence(figures, has_hubs)
    return [sentence] if sentence else []


def _ledger_lines(file: Upgraded) -> list[str]:
    roots = file["ranks"].get("ledger_root", np.zeros(0))[:].tolist()
    return [f"ledger root: {printable(root)}" for root in roots if root]
