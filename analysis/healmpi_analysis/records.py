"""Read runs as records: their values per cycle and per rank, which series.py computes.

There are two measures of time. *Seconds* count the phases train, messaging, wait and group, on the
rank with the largest total so far. *Wall seconds* also include evaluation and recording. Both start
with the first recorded cycle and include warm-up cycles.
"""

import functools
import json
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from healmpi_analysis import judging, settings, terminal, workers
from healmpi_analysis.errors import AnalysisError, Damage, TooManyOpen, Unreachable
from healmpi_analysis.files.stored_options import given_in
from healmpi_analysis.results import reader
from healmpi_analysis.results.caveats import Conditions
from healmpi_analysis.results.class_claim import Claim, of_results
from healmpi_analysis.results.curves import RULE
from healmpi_analysis.results.peer_log import is_peer_log
from healmpi_analysis.results.scores import AVERAGED, OWN, StoredScore, prefix_in
from healmpi_analysis.scenario import flatten, scenario_of
from healmpi_analysis.series import TABLES, Form, column_of, measure, names_of_main
from healmpi_analysis.source import Facts, find, open_source

CHURN = "churn"
"""The kind of fault that replaces a node."""

_DIVERGED = "of live nodes are not finite"
"""In the files of all versions, these words are in the reason of a run that has diverged."""

SCORE = "task.score"


@dataclass(frozen=True)
class Record:
    """One run, small enough to keep a thousand of them in memory.

    series: one row per cycle (index `cycle`), float64. The columns are:

    - accuracy, accuracy_std, accuracy_min: over live evaluated nodes that are not Byzantine; nan if
      there are none
    - accuracy_settled: the same mean without nodes that were replaced in this cycle
    - if the task has other scores, the main one takes the place of accuracy in these names, for
      example `perplexity` and `perplexity_max`. `column` returns the names. The mean of each other
      score is in a column named after that score
    - averaged_accuracy and so on: the four columns of the main score for the nodes' last averaged
      models; absent if the file has only scores of held models
    - own_accuracy: mean accuracy of the same nodes on their own data, see `own`; nan if not
      recorded
    - if another form of the main score leads, such as own_accuracy, it has all these columns too
    - rule_NAME: mean of a number that the rule has recorded, over live nodes that are not Byzantine
    - evaluated, live, hubs: number of nodes; hubs are live nodes that consider themselves hubs
    - stale: number of live nodes that used no other node's model in this cycle
    - messages, model_messages, bytes: sent by all nodes in this cycle
    - ready_s: when the last of the evaluated nodes got its averaged model; nan if that is unknown
    - link_bytes: the bytes that have left the nodes, with models counted as in `network.model_mb`
    - consensus_distance: mean squared distance of the live nodes' models from their mean
    - steps_trained, steps_kept, steps_open: sums over nodes, the last one over live nodes. These
      and the consensus distance are nan if they were not measured
    - hub_messages, other_messages, hub_bytes, other_bytes: sent and accepted by all hubs, and by
      all other live nodes
    - seconds, wall_seconds: duration of the cycle. elapsed, wall_elapsed: since the start, at the
      end of the cycle. In simulated time, seconds and elapsed are simulated
    - working, hub_uplink, other_uplink: fraction of simulated time in which live nodes train, and
      in which the uplinks of hubs and of other nodes send models
    - age_s, age_cycles: mean age of the models that live nodes received. These and the previous
      three are nan if time was not simulated
    - hub_set: identifies the set of hubs; equal sets have equal numbers
    - distinct_models: number of different model checksums among live nodes; nan if there are none
    - models_seen: number of live nodes with a checksum

    class_accuracy: float64 [cycles, classes], accuracy on the test samples of each class, mean over
        evaluated nodes. nan in cycles without evaluation; no classes if not recorded.
    kind_messages, kind_bytes: float64 [cycles, kinds], sent.
    phase_seconds: float64 [cycles, phases], mean over ranks.
    rank_seconds: float64 [ranks, phases], all cycles; nan for ranks without data.
    faults: columns cycle, tick, node, kind, detail, and was_hub (whether the node was a live hub in
        the previous cycle).
    rank_table: one row per rank.
    config: 'section.option' -> value.
    is_averaged: whether `main` and `column` refer to the nodes' last averaged models. Otherwise
        they refer to the models that the nodes held.
    prefix: the form of the main score by which the run is judged, see results.scores.PREFIXES.
    forms: those that it has measured, by their prefix.
    rounds: float64 [cycles], share of the live nodes that ended a round in each cycle. None if
        the times of averages were not recorded.
    averages, period_s: see results.caveats.Conditions.
    link_spread: how unequal the uplinks are: the 90th percentile of the nodes' busy time per byte,
        divided by the 10th; nan if that is unknown.
    """

    facts: Facts
    config: dict
    series: pd.DataFrame
    kind_messages: np.ndarray
    kind_bytes: np.ndarray
    phase_seconds: np.ndarray
    rank_seconds: np.ndarray
    class_accuracy: np.ndarray
    faults: pd.DataFrame
    rank_table: pd.DataFrame
    is_averaged: bool = False
    rounds: np.ndarray | None = None
    averages: float = np.nan
    period_s: float = np.nan
    link_spread: float = np.nan
    prefix: str = ""
    forms: dict[str, Form] = field(default_factory=dict)

    def judged_by(self, prefix: str) -> Record:
        """The same run with another form of its main score; itself if it has not measured that."""
        if prefix == self.prefix or prefix not in self.forms:
            return self
        columns, is_averaged = self.forms[prefix]
        series = self.series.assign(**columns)
        return replace(self, series=series, is_averaged=is_averaged, prefix=prefix)

    @property
    def ends_at_goal(self) -> bool:
        """Whether the run stops once it is good enough, so that its final score ranks nothing."""
        return bool(self.config.get("run.until_goal"))

    @functools.cached_property
    def has_died_out(self) -> bool:
        """Whether no node is left at the end."""
        return bool((self.series["live"].iloc[-1:] == 0).any())

    @property
    def held(self) -> Record:
        """The same run, scored on the models that the nodes held."""
        return replace(self, is_averaged=False)

    @property
    def path(self) -> Path:
        return self.facts.path

    @property
    def cycles(self) -> np.ndarray:
        return self.series.index.to_numpy()

    @property
    def seed(self) -> int:
        return int(self.config.get("run.seed", 0))

    @property
    def algorithm(self) -> str:
        """Title of the run in the file, or the name of its algorithm."""
        return self.facts.title or str(self.config.get("run.algorithm", "?"))

    @functools.cached_property
    def suite(self) -> dict[str, Any]:
        """What the suite that made the run says about it: title, algorithm and tuning; else nothing."""
        try:
            said = json.loads(self.facts.provenance.get("suite", "{}"))
        except TypeError, ValueError:
            return {}
        return said if isinstance(said, dict) else {}

    @functools.cached_property
    def claim(self) -> Claim | None:
        """The benchmark class as which the run was started, if any."""
        return of_results(self.facts.provenance, self.facts.complete, self.valid)

    @functools.cached_property
    def scenario(self) -> str:
        """The faults in a few words, from the file or, for older files, derived by scenario.py."""
        return self.facts.scenario or scenario_of(self.facts.config.get("faults", {}))

    @property
    def conditions(self) -> Conditions:
        """What decides whether the run can be judged against others."""
        known = self.facts.config, self.facts.provenance, self.scenario
        # Nodes refuse models that are not finite. That must not pass for a run that was too short.
        averages = np.inf if self.has_diverged else self.averages
        return Conditions(*known, int(self.cycles.max(initial=0)), self.period_s, averages)

    @property
    def incidents(self) -> list[str]:
        """A sentence for each rank that has died or was silent."""
        return [
            text for text in self.rank_table.get("incident", ()) if isinstance(text, str) and text
        ]

    @property
    def valid(self) -> bool:
        return self.facts.verdict == "VALID"

    @property
    def has_diverged(self) -> bool:
        """Whether the run is INVALID because a loss was not finite."""
        return any(_DIVERGED in reason for reason in self.facts.reasons)

    @property
    def counts(self) -> bool:
        """Whether the run belongs into means. Divergence is a result, and not a broken run."""
        return self.valid or (self.has_diverged and self.facts.complete)

    @property
    def simulated(self) -> bool:
        """Whether seconds are simulated."""
        return bool(self.series["working"].notna().any())

    @property
    def score(self) -> StoredScore:
        """The leading score: the main one of the task, in its chosen form. Comparisons use it."""
        return self.facts.scores[0].with_prefix(self.prefix)

    def column(self, part: str = "") -> str:
        """Return the name of the column of `series` with the leading score.

        part: '' for the mean, 'std', 'min' or 'max' (the worst node), or 'settled'.
        """
        mean, *_ = names_of_main(self.score, AVERAGED if self.is_averaged else "")
        return f"{mean}_{part}" if part else mean

    @property
    def score_units(self) -> dict[str, str]:
        """The columns of `series` that belong to the scores of the task, and their units."""
        of_main = [
            name
            for score in (self.facts.scores[0], self.score)
            for models in ("", AVERAGED)
            for name in names_of_main(score, models)
            if name in self.series
        ]
        of_others = {column_of(score): score.unit for score in self.facts.scores[1:]}
        return dict.fromkeys(of_main, self.score.unit) | of_others

    @functools.cached_property
    def main(self) -> pd.Series:
        """Mean of the leading score in the evaluated cycles, index `cycle`; see `is_averaged`."""
        return self.series[self.column()].dropna()

    @property
    def own(self) -> pd.Series:
        """The main score on each node's own data, in the cycles in which it was recorded.

        A node's own data are the test set weighted by the labels of its training shard or, with the
        partition 'natural', the test samples of its owners.
        """
        unknown = pd.Series(dtype=np.float64)
        return self.series.get(self.facts.scores[0].with_prefix(OWN).name, unknown).dropna()

    def number(self, name: str) -> pd.Series:
        """A number of the rule, in the cycles in which it was recorded; index `cycle`."""
        return self.series.get(RULE + name, pd.Series(dtype=np.float64)).dropna()

    @property
    def has_owners(self) -> bool:
        """Whether the data are partitioned by owner (the partition 'natural')."""
        return self.config.get("data.partition") == "natural"

    @property
    def accuracy(self) -> pd.Series:
        """Mean accuracy in the evaluated cycles, index `cycle`. Empty if the task has none."""
        return self.series.get("accuracy", pd.Series(dtype=np.float64)).dropna()


def counted(records: Sequence[Record]) -> list[Record]:
    """Return the runs that belong into means, or all runs if none does."""
    return [record for record in records if record.counts] or list(records)


def by[Item](items: Iterable[Item], key: Callable[[Item], Any]) -> dict[Any, list[Item]]:
    """Group items by a key, keeping their order."""
    found: dict[Any, list[Item]] = {}
    for item in items:
        found.setdefault(key(item), []).append(item)
    return found


def options_of(record: Record, without: str | tuple[str, ...] = ()) -> tuple:
    """Return the options of a run in a form that can be compared.

    without: prefixes of the option names to omit.
    """
    options = record.config.items()
    return tuple(sorted((name, repr(one)) for name, one in options if not name.startswith(without)))


def read_record(path: Path | str) -> Record:
    """Read and reduce the run at this path. Raises AnalysisError."""
    with open_source(path, TABLES) as source:
        fields = measure(source)
        source.check_passed()
    record = Record(facts=source.facts, config=flatten(source.facts.config), **fields)
    return record.judged_by(prefix_in(record.config[SCORE], record.score))


# Many runs.


@dataclass(frozen=True, slots=True)
class Reading:
    """The result of reading several files.

    - records: each run once
    - refused: (path, reason) of unreadable files
    - copies: (path, path of the run that is used instead)
    - foreign: HDF5 files in the folders that are not healmpi results
    """

    records: list[Record]
    refused: list[tuple[Path, str]]
    copies: list[tuple[Path, Path]]
    foreign: list[Path]

    def error(self) -> AnalysisError:
        """Return an error about the first unreadable file, with the number of others."""
        (_, reason), *others = self.refused
        more = f" (and {len(others)} more cannot be read)" if others else ""
        return AnalysisError(reason + more)

    def left_out(self) -> list[str]:
        """Return one sentence for each file that is not among the records."""
        return [
            *(reason for _, reason in self.refused),
            *(f"{path} is a copy of {other}" for path, other in self.copies),
            *(
                reader.only_a_log(path)
                if is_peer_log(path)
                else f"{path} is an HDF5 file, but not a healmpi results file"
                for path in self.foreign
            ),
        ]


def read_all(places: Sequence[Path], *, quiet: bool = True) -> Reading:
    """Read every run in files and folders. quiet: no progress on stderr.

    Raises AnalysisError if a place does not exist or is empty, if a file that was named cannot be
    opened, or if too many files are open.
    """
    paths, foreign = find(places)
    records, refused = read_records(paths, quiet=quiet, named=set(map(Path, places)))
    kept, copies = _each_once(records)
    return Reading(harmonized(kept), refused, copies, foreign)


def harmonized(records: Sequence[Record], corrections: bool = True) -> list[Record]:
    """Make runs comparable: see judging.py and settings.py.

    Faults get their wording from runs that record one.
    """
    records = _judged_alike(records)
    runs = [settings.Run(dict(record.config), record.facts.provenance) for record in records]
    settings.make_comparable(runs, corrections)
    pairs = list(zip(runs, records, strict=True))
    words = {_faults(run): record.facts.scenario for run, record in pairs if record.facts.scenario}
    comparable = []
    for run, record in pairs:
        facts = replace(record.facts, scenario=record.facts.scenario or words.get(_faults(run), ""))
        comparable.append(replace(record, config=run.options, facts=facts))
    return comparable


def _judged_alike(records: Sequence[Record]) -> list[Record]:
    """Give runs with and without local layers one score, unless their users have set one."""
    of_scores = by(records, lambda record: record.facts.scores[0])
    choices = {
        main: judging.common_choice([*map(_judged, runs)]) for main, runs in of_scores.items()
    }
    found = []
    for record in records:
        choice = choices[record.facts.scores[0]]
        if choice is not None and not _judged(record).is_given:
            record = _with_score(record, choice.option)
        found.append(record)
    return found


def _judged(record: Record) -> judging.Judged:
    is_given = SCORE in given_in(record.facts.provenance, record.facts.config)
    has_local_layers = bool(record.facts.config["model"]["local"])
    return judging.Judged(record.config[SCORE], record.prefix, is_given, has_local_layers)


def _with_score(record: Record, option: str) -> Record:
    """The run as if it had this `task.score`; itself if it has not measured that score."""
    prefix = prefix_in(option, record.facts.scores[0])
    if prefix not in record.forms:
        return record
    return replace(record.judged_by(prefix), config=record.config | {SCORE: option})


def judged_by_name(records: Sequence[Record], name: str) -> list[Record]:
    """Judge all runs with scores by the one of this name. Raises AnalysisError if any lacks it."""
    for record in records:
        known = [record.facts.scores[0].with_prefix(prefix).name for prefix in record.forms]
        if len(record.main) and name not in known:
            raise AnalysisError(
                f"--score {name}: {record.path} has not recorded that; expected one of "
                f"{', '.join(known)}, or runs with this task.score"
            )
    return [_with_score(record, name) for record in records]


def _faults(run: settings.Run) -> str:
    """Return the fault section in a form that can be compared."""
    return repr(sorted(option for option in run.options.items() if option[0].startswith("faults.")))


def without_damaged[Made](reading: Reading, work: Callable[[Reading], Made]) -> Made:
    """Call `work` with the reading, and return its result.

    `work` reads further tables from the files. If a file is damaged, it is added to `refused` and
    `work` is called again without it. Raises AnalysisError if no run is left.
    """
    while True:
        try:
            return work(reading)
        except Damage as error:
            # The error may name a part file; the path of its run is then the enclosing folder.
            gone = {error.path, error.path.parent} & {record.path for record in reading.records}
            left = [record for record in reading.records if record.path not in gone]
            if not gone or not left:
                raise
            reading = replace(
                reading,
                records=left,
                refused=[*reading.refused, *((path, str(error)) for path in gone)],
            )


def _each_once(records: list[Record]) -> tuple[list[Record], list[tuple[Path, Path]]]:
    """Keep each run once, preferring merged files to parts.

    Runs without a run_id are always kept.
    """
    best: dict[str, Record] = {}
    for record in sorted(records, key=lambda one: one.path.is_dir()):
        best.setdefault(_name(record), record)
    kept = [record for record in records if best[_name(record)] is record]
    others = [record for record in records if best[_name(record)] is not record]
    return kept, [(record.path, best[_name(record)].path) for record in others]


def _name(record: Record) -> str:
    return record.facts.run_id or str(record.path)


def read_records(
    paths: list[Path], *, quiet: bool = True, named: Collection[Path] = ()
) -> tuple[list[Record], list[tuple[Path, str]]]:
    """Read all runs at these paths. Returns the records and (path, reason) of unreadable files.

    named: paths that the user gave. Raises Unreachable if one of these cannot be opened, and
    TooManyOpen if no more files can be opened.
    """
    records, refused = [], []
    with workers.mapped(_attempt, [(path, path in named) for path in paths]) as attempts:
        shown = terminal.progress(paths, "reading", "run", quiet=quiet)
        for path, (outcome, marks) in zip(shown, attempts, strict=True):
            reader.adopt(marks)
            if isinstance(outcome, Record):
                records.append(outcome)
            else:
                refused.append((path, outcome))
    return records, refused


def _attempt(task: tuple[Path, bool]) -> tuple[Record | str, list[tuple]]:
    """Return the record or why it cannot be read, and `reader.marks_of` its file."""
    path, is_named = task
    try:
        return read_record(path), reader.marks_of(path)
    except AnalysisError as error:
        if isinstance(error, TooManyOpen) or (isinstance(error, Unreachable) and is_named):
            raise
        return str(error), []
