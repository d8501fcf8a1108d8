"""The scores of a tuning's trials: how they are kept beside the trials, and shown as tables."""

import contextlib
import json
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any

from healmpi.files.atomic import replacing
from healmpi.files.nesting import parse_json
from healmpi.results import ResultsError, printable
from healmpi.settings import COLUMNS, UsageError, toml_value, wrapped
from healmpi.suites.tuning_file import each_once

FOLDER = "tuning"
"""The subfolder for the results of the trials."""

FILE = "scores.json"
"""In FOLDER: the `Scores` of each combination."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """Values that a step has compared with others.

    - step: the index of that step in the suite file
    - values: by 'section.option', for the options of the step
    - score: the final main score; None if the trial has diverged or has none
    - time: seconds or cycles until the hardest goal; None if there is none, or it was missed
    - has_won: whether the step chose these values
    """

    step: int
    values: dict[str, Any]
    score: float | None
    time: float | None
    has_won: bool


@dataclass(frozen=True, slots=True)
class Scores:
    """How the choice for one combination came about.

    - name: what the user has called the combination
    - score: a few words on what has decided
    - unit: of the candidates' times
    - at_edge: the options whose chosen value is at an end of its list
    - setup: a digest of the trials' options and the lists of values
    - code: the digests of the user's code, by their names in the results
    - is_settled: False if an earlier version has chosen although a trial had failed by accident
    """

    name: str
    chosen: dict[str, Any]
    seed: int
    score: str
    unit: str
    candidates: list[Candidate]
    at_edge: list[str]
    setup: str
    code: dict[str, str]
    is_settled: bool = True

    def tried(self, option: str) -> list[Any]:
        """The values that trials have had for an option, each once."""
        return each_once([one.values[option] for one in self.candidates if option in one.values])


def stored(out: Path) -> dict[str, Scores]:
    """The scores in the folder of a suite, by the key of their combination. Raises UsageError."""
    path = out / FOLDER / FILE
    if not path.exists():
        return {}
    try:
        tables = parse_json(path.read_bytes())
        return {key: _scores(key, table, path.parent) for key, table in tables.items()}
    except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
        allowed = f"{path} cannot be read ({error}); remove it, and --tune writes it again"
        raise UsageError("-o", str(out), allowed) from None


def _scores(key: str, table: dict[str, Any], trials: Path) -> Scores:
    candidates = [Candidate(**candidate) for candidate in table.pop("candidates")]
    if "is_settled" not in table:  # 0.7.0 stored an accident like a divergence
        table["is_settled"] = _have_results(key, candidates, trials)
    return Scores(candidates=candidates, **table)


def is_accident(reasons: Sequence[str]) -> bool:
    """Whether a trial with these reasons is INVALID, but has not diverged."""
    from healmpi.results import verdict  # it needs h5py, which `healmpi ledger` may lack

    return bool(reasons) and not verdict.has_diverged(reasons)


def _have_results(key: str, candidates: Sequence[Candidate], trials: Path) -> bool:
    """Whether each candidate without a score has a results file that is no accident."""
    from healmpi.results import overview  # it needs h5py, which `healmpi ledger` may lack

    unscored = [candidate for candidate in candidates if candidate.score is None]
    configs = []
    for path in trials.glob(f"{key}-????????.h5") if unscored else ():
        with contextlib.suppress(ResultsError):
            run = overview.read(path, verify=False)
            if (run.reasons or math.isnan(run.final_score)) and not is_accident(run.reasons):
                configs.append(run.config)
    for candidate in unscored:
        earlier = candidates[: candidates.index(candidate)]
        values: dict[str, Any] = {}
        for winner in (one for one in earlier if one.has_won and one.step != candidate.step):
            values |= winner.values
        if not any(_has_values(config, values | candidate.values) for config in configs):
            return False
    return True


def _has_values(config: Mapping[str, Any], values: Mapping[str, Any]) -> bool:
    """Whether a stored configuration has these values, by 'section.option'."""
    try:
        return all(reduce(getitem, name.split("."), config) == values[name] for name in values)
    except KeyError, TypeError:
        return False


def store(scores: Mapping[str, Scores], out: Path) -> None:
    """Add scores to those in the folder, which must be locked. Raises OSError and UsageError."""
    tables = {key: asdict(one) for key, one in (stored(out) | dict(scores)).items()}
    (out / FOLDER).mkdir(exist_ok=True)
    with replacing(out / FOLDER / FILE) as draft:
        draft.write_text(json.dumps(tables), encoding="utf-8")


def tables(scores: Sequence[Scores]) -> str:
    """A table for each step, with a row for each combination and a column for each candidate."""
    alike: dict[tuple[str, int], list[Scores]] = {}
    for one in scores:
        alike.setdefault((one.score, one.seed), []).append(one)
    lines = []
    for (score, seed), rows in alike.items():
        lines.append(wrapped(f"tuned by {score}, with seed {seed}"))
        for step in sorted({candidate.step for row in rows for candidate in row.candidates}):
            lines += _table(rows, step)
    return "\n".join([*lines, "* chosen"])


def _table(scores: Sequence[Scores], step: int) -> Iterator[str]:
    """The lines for one step. Columns that do not fit the terminal continue below."""
    candidates = [one for row in scores for one in row.candidates if one.step == step]
    if all(type(value) in (int, float) for one in candidates for value in one.values.values()):
        candidates.sort(key=lambda candidate: [*candidate.values.values()])
    heads = [*dict.fromkeys(map(_head, candidates))]
    rows = [(", ".join(candidates[0].values), {head: f"{head} " for head in heads})]
    for row in scores:
        cells = {_head(one): _cell(one, row.unit) for one in row.candidates if one.step == step}
        if cells:
            rows.append((printable(row.name), cells))
    name_width = max(len(name) for name, _ in rows)
    width = 2 + max(len(cell) for _, cells in rows for cell in cells.values())
    per_line = max(1, (COLUMNS - name_width) // width)
    for start in range(0, len(heads), per_line):
        for name, cells in rows:
            shown = (cells.get(head, "").rjust(width) for head in heads[start : start + per_line])
            yield (name.ljust(name_width) + "".join(shown)).rstrip()


def _head(candidate: Candidate) -> str:
    return ", ".join(map(toml_value, candidate.values.values()))


def _cell(candidate: Candidate, unit: str) -> str:
    text = "failed" if candidate.score is None else f"{candidate.score:#.4g}"
    if candidate.time is not None:
        text = f"{candidate.time:.4g} {unit} ({text})"
    return text + ("*" if candidate.has_won else " ")
