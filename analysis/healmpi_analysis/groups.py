"""Group runs: by everything but their seed, by number of ranks, and by task.

    group_records(records)     groups of runs that differ only in their seed and number of ranks,
                               named by their differences
    by_ranks(groups)           those groups split by number of ranks, for comparing times
    split_tasks(records)       groups by data set, partition and model
    baselines_of(groups, all)  the central baselines with the same data, task, model and seeds

A name begins with that of the algorithm in its suite. It contains an option only if the rest of the
name does not imply it: the algorithm `ring` is called 'ring' and not 'ring name=ring'. A partition
that is not IID is always named.

The central baseline is one node with all data, an upper reference for decentralized runs. It is
recognized by its single node and the absence of messages, not by its name.
"""

import dataclasses
import functools
import json
import tomllib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.records import Record, by, options_of
from healmpi_analysis.results import printable, without_digests
from healmpi_analysis.results.caveats import Side, as_it_ran
from healmpi_analysis.results.scores import ACCURACY, StoredScore
from healmpi_analysis.scenario import FAULT_FREE, scenario_labels
from healmpi_analysis.settings import SEED

HOW_IT_IS_RECORDED = ("evaluation.", "results.", "limits.", "task.goals")
"""Prefixes of options that affect only how a run is recorded or limited."""

PARTITION, IID = "data.partition", "iid"
"""If the partitions of the groups differ, a name always includes a non-IID partition, because
readers look for it first."""

DETAILED = 6
"""Default number of groups per task that get figures of single nodes."""

_DATA, _MODEL, _CUSTOM_PARTITION = "data.dataset", "model.name", "partition.factory"
OF_A_TASK = ("data.", "partition.", "model.", "task.")

_WITHIN_A_TASK = ("task.goals", "model.local")
"""These may differ between the runs of a task. Local layers belong to an algorithm, as in FedPer."""

_WITHOUT_EFFECT_ON_ONE_NODE = (
    PARTITION, "data.alpha", "data.shards_per_node", "data.label_groups", "model.initial",
)  # fmt: skip


@dataclass(frozen=True)
class Group:
    """Runs that differ only in seed and number of ranks.

    - label: name of the group, unique among the groups that were formed together
    - variant: the label without the scenario
    - scenario: the faults, in words that are true of all groups that have them
    - runs: at least one, sorted by seed and ranks
    """

    label: str
    variant: str
    scenario: str
    config: dict
    runs: tuple[Record, ...]

    @property
    def ranks(self) -> tuple[int, ...]:
        return tuple(sorted({run.facts.ranks for run in self.runs}))

    @property
    def one_of_each_seed(self) -> tuple[Record, ...]:
        """One run per seed, the one with the most cycles.

        Results do not depend on the number of ranks.
        """
        best: dict[int, Record] = {}
        for run in self.runs:
            if run.seed not in best or len(run.cycles) > len(best[run.seed].cycles):
                best[run.seed] = run
        return tuple(best[seed] for seed in sorted(best))

    @property
    def is_scored(self) -> bool:
        return any(len(run.main) for run in self.runs)

    @property
    def ends_at_goal(self) -> bool:
        return self.runs[0].ends_at_goal

    @property
    def diverged(self) -> int:
        """The number of seeds with which a model has diverged."""
        return sum(run.has_diverged for run in self.one_of_each_seed)

    @property
    def divergence(self) -> str:
        """The remark for a cell of a table, '2 of 6 diverged'; '' if no seed has."""
        return f"{self.diverged} of {len(self.one_of_each_seed)} diverged" if self.diverged else ""

    def side(self, name: str = "") -> Side:
        """The group in a comparison, by default under the name of its variant."""
        return Side(name or self.variant, [run.conditions for run in self.one_of_each_seed])


def name_of(record: Record) -> str:
    """The name of a run's algorithm in its suite, or else its title."""
    in_suite = printable(str(record.suite.get("algorithm", "")))
    return in_suite or without_digests(record.algorithm)


def named(record: Record, name: str) -> Record:
    """Return a run whose algorithm has this name."""
    suite = json.dumps(record.suite | {"algorithm": name})
    facts = dataclasses.replace(record.facts, provenance=record.facts.provenance | {"suite": suite})
    return dataclasses.replace(record, facts=facts)


def has_own_rule(record: Record) -> bool:
    """Whether a run has a rule of the user's."""
    return bool(record.config.get("rule.factory"))


def is_own(record: Record) -> bool:
    """Whether a run has a rule or a topology of the user's."""
    return has_own_rule(record) or bool(record.config.get("topology.factory"))


def of_full_length(groups: Sequence[Group]) -> list[Group]:
    """Return the groups whose final scores can be compared: those that do not end at a goal."""
    return [group for group in groups if not group.ends_at_goal]


def score_of(groups: Sequence[Group]) -> StoredScore:
    """Return the main score of groups of one task."""
    return groups[0].runs[0].score if groups else ACCURACY


def group_records(records: Sequence[Record]) -> list[Group]:
    """Return all groups, sorted by algorithm, scenario and label."""

    def key(record: Record) -> tuple:
        # Without faults, the fault section does not count.
        without = (SEED, "faults.") if record.scenario == FAULT_FREE else SEED
        # The score of a custom task can change while the configuration stays the same.
        return record.score, options_of(record, without)

    def order(run: Record) -> tuple:
        return run.seed, run.facts.ranks, str(run.path)

    alike = [own for runs in by(records, key).values() for own in _by_name(runs)]
    members = [tuple(sorted(runs, key=order)) for runs in alike]
    firsts = [max(runs, key=lambda run: bool(run.suite)) for runs in members]
    scenarios = scenario_labels(
        [(run.scenario, run.facts.config.get("faults", {})) for run in firsts]
    )
    names = _names(firsts, dict(zip((run.path for run in firsts), scenarios, strict=True)))
    planned = by(zip(scenarios, firsts, strict=True), lambda pair: pair[0])
    as_run = {
        scenario: as_it_ran(scenario, *(run.facts.provenance for _, run in pairs))
        for scenario, pairs in planned.items()
    }
    groups = [
        Group(label, variant, as_run[scenario], _without_seed(runs[0].config), runs)
        for (label, variant), scenario, runs in zip(names, scenarios, members, strict=True)
    ]
    return sorted(
        groups, key=lambda one: (one.variant, one.scenario != FAULT_FREE, one.scenario, one.label)
    )


def _by_name(runs: list[Record]) -> list[list[Record]]:
    """Keep equal runs apart only if suites have given them several names."""
    names = {name_of(run) for run in runs if run.suite.get("algorithm")}
    return [*by(runs, name_of).values()] if len(names) > 1 else [runs]


def _without_seed(config: dict) -> dict:
    return {name: value for name, value in config.items() if name != SEED}


def by_ranks(groups: Sequence[Group]) -> list[Group]:
    """Split groups by number of ranks, and add the number to their names if it differs.

    A single node, such as the central baseline, always runs on one rank, so that is not a
    difference.
    """
    distributed = {group.label for group in groups if group.runs[0].facts.nodes > 1}
    several = (
        len({one for group in groups if group.label in distributed for one in group.ranks}) > 1
    )
    found = []
    for group in groups:
        for ranks in group.ranks:
            runs = tuple(run for run in group.runs if run.facts.ranks == ranks)
            suffix = ""
            if several and group.label in distributed:
                suffix = f", {ranks} rank{'s' if ranks > 1 else ''}"
            label, variant = group.label + suffix, group.variant + suffix
            found.append(dataclasses.replace(group, label=label, variant=variant, runs=runs))
    return found


def differences(configs: Sequence[dict]) -> list[str]:
    """Return the names of options that are not the same in all configurations, in their order."""
    names = dict.fromkeys(name for config in configs for name in config if name != SEED)
    return [name for name in names if len({repr(config.get(name)) for config in configs}) > 1]


def _names(records: Sequence[Record], scenarios: dict) -> list[tuple[str, str]]:
    """Return (label, variant) of each run: algorithm, and the fewest options that make it unique.

    Only the label contains the scenario. scenarios: maps the path of a run to its scenario.
    """
    separating = _separating_options(records, scenarios)
    several = len(set(scenarios.values())) > 1
    partitions = len({record.config.get(PARTITION) for record in records}) > 1
    namesakes = by(records, name_of)
    found = []
    for record in records:
        alike = namesakes[name_of(record)]
        named = [
            name
            for name in separating
            if len({repr(one.config.get(name)) for one in alike}) > 1 and _counts(name, record)
        ]
        # A partition has no effect on a single node.
        skewed = record.config.get(PARTITION) != IID and record.facts.nodes > 1
        if partitions and skewed and PARTITION not in named:
            named.append(PARTITION)
        options = [f"{_short(name)}={record.config.get(name)}" for name in named]
        variant = " ".join([name_of(record), *options])
        scenario = as_it_ran(scenarios[record.path], record.facts.provenance)
        found.append((f"{variant}, {scenario}" if several else variant, variant))
    if len(set(found)) < len(found):
        scores = [record.score.name for record in records]
        found = [
            (f"{label} {score}", f"{variant} {score}")
            for (label, variant), score in zip(found, scores, strict=True)
        ]
    return found


def _separating_options(records: Sequence[Record], scenarios: dict) -> list[str]:
    """Return the options that are needed to distinguish runs of the same algorithm.

    A fault option is needed only if it distinguishes runs that also have the same scenario.
    """
    kept: list[str] = []
    algorithms = list(map(name_of, records))
    names = differences([record.config for record in records])
    # An epsilon means nothing without its unit, even if other options tell the runs apart.
    names.sort(key=lambda one: one != "privacy.unit")
    # Prefer options that affect what is run to those that affect how it is recorded or limited.
    for name in sorted(
        names, key=lambda one: (one.startswith("faults."), one.startswith(HOW_IT_IS_RECORDED))
    ):
        before, after = set(), set()
        for record, algorithm in zip(records, algorithms, strict=True):
            if _counts(name, record):
                scenario = scenarios[record.path] if name.startswith("faults.") else ""
                *known, own = (repr(record.config.get(one)) for one in (*kept, name))
                before.add((algorithm, scenario, *known))
                after.add((algorithm, scenario, *known, own))
        if len(after) > len(before):
            kept.append(name)
    return kept


def _counts(name: str, record: Record) -> bool:
    return record.scenario != FAULT_FREE or not name.startswith("faults.")


def _short(name: str) -> str:
    section, _, field = name.removeprefix("run.").rpartition(".")
    # network=aws, compute=phones, task=regression
    return section if field == "profile" or name == "task.name" else field


# The central baseline.


def is_central(group: Group) -> bool:
    """Whether all runs of the group have one node that never sent a message."""
    return all(_is_alone(run) for run in group.runs)


def _is_alone(run: Record) -> bool:
    return run.facts.nodes == 1 and not run.series["messages"].any()


@dataclass(frozen=True, slots=True)
class Baseline:
    """A central baseline that is shown with other groups.

    runs: the baseline runs whose seeds also occur in those groups.
    """

    label: str
    runs: tuple[Record, ...]


def baselines_of(groups: Sequence[Group], everything: Sequence[Group]) -> list[Baseline]:
    """Return the central baselines with the data set, task, model and seeds of `groups`."""
    found = []
    for one in filter(is_central, everything):
        task = _task(one.runs[0], one_node=True)
        alike = [group for group in groups if _task(group.runs[0], one_node=True) == task]
        seeds = {run.seed for group in alike for run in group.runs}
        runs = tuple(run for run in one.one_of_each_seed if run.seed in seeds)
        if runs:
            found.append(Baseline(f"{one.variant}, all data (n={len(runs)})", runs))
    return found


def _task(record: Record, *, one_node: bool = False, any_size: bool = False) -> tuple:
    """Return the main score, and the options of data set, task and model.

    one_node: omit the options that have no effect on a single node.
    any_size: omit the number of generated samples.
    """
    ignored = (*_WITHIN_A_TASK, *(_WITHOUT_EFFECT_ON_ONE_NODE if one_node else ()))
    if any_size:
        ignored += ("data.samples",)
    options = tuple(
        (name, value)
        for name, value in options_of(record)
        if name.startswith(OF_A_TASK) and name not in ignored
    )
    return record.score, *options


# Tasks.


@dataclass(frozen=True, slots=True)
class Task:
    """A data set, its partition, a main score and a model. Scores are compared only within a task.

    - name: unique among the tasks
    - groups: named by their differences within the task, in the order of algorithms.toml
    """

    name: str
    groups: tuple[Group, ...]

    @property
    def records(self) -> list[Record]:
        return [run for group in self.groups for run in group.runs]

    @property
    def score(self) -> StoredScore:
        return score_of(self.groups)


@functools.cache
def known_algorithms() -> dict[str, dict]:
    """Read algorithms.toml: the look of each algorithm, in the order of the report."""
    return tomllib.loads(Path(__file__).with_name("algorithms.toml").read_text(encoding="utf-8"))


def _order(group: Group) -> tuple:
    """Sort key: the order of algorithms.toml, then others, then one node with all data."""
    known, algorithm = list(known_algorithms()), group.runs[0].algorithm
    place = known.index(algorithm) if algorithm in known else len(known)
    return _is_alone(group.runs[0]), place, group.variant


def split_tasks(records: Sequence[Record]) -> list[Task]:
    """Return the tasks, those with the most runs first.

    The central baseline does not depend on the partition, so it belongs to every task with its data
    set and model.
    """
    # Without any scores only times are compared, and in weak scaling the data grow with the nodes.
    task_of = functools.partial(_task, any_size=all(record.main.empty for record in records))
    found = by([record for record in records if not _is_alone(record)], task_of)
    for one in filter(_is_alone, records):
        task = task_of(one, one_node=True)
        alike = [runs for runs in found.values() if task_of(runs[0], one_node=True) == task]
        for runs in alike or [found.setdefault(task, [])]:
            runs.append(one)
    tasks = sorted(found.values(), key=lambda runs: -len(runs))
    return [
        Task(name, tuple(sorted(group_records(runs), key=_order)))
        for name, runs in zip(_task_names([runs[0] for runs in tasks]), tasks, strict=True)
    ]


def _task_names(firsts: Sequence[Record]) -> list[str]:
    """Name tasks by data set, model, non-IID partition, and other options in which they differ."""
    plain = [", ".join(data_and_model(one)) or "no data" for one in firsts]
    names = []
    for name, record in zip(plain, firsts, strict=True):
        alike = [one.config for one, other in zip(firsts, plain, strict=True) if other == name]
        options = [
            one
            for one in differences(alike)
            if one.startswith(OF_A_TASK) and one not in _WITHIN_A_TASK
        ]
        if record.config.get(PARTITION, IID) != IID and PARTITION not in options:
            options.insert(0, PARTITION)
        custom = record.config.get(_CUSTOM_PARTITION)
        shown = record.config | ({PARTITION: custom} if custom else {})
        if PARTITION in options and _CUSTOM_PARTITION in options:
            options.remove(_CUSTOM_PARTITION)
        # Only runs with a custom partition have its options.
        options = [one for one in options if one in shown or not one.startswith("partition.")]
        values = [f"{_short(one)} {shown.get(one)}" for one in options]
        names.append(", ".join([name, *values]))
    if len(set(names)) < len(names):
        return [f"{name}, {one.score.name}" for name, one in zip(names, firsts, strict=True)]
    return names


def data_and_model(record: Record) -> list[str]:
    """Name data set and model: the data file or custom class, if there is one."""
    config = record.config
    data = Path(str(config.get("data.file") or "")).name or config.get("data.factory")
    names = (data or config.get(_DATA), config.get("model.factory") or config.get(_MODEL))
    return [str(one) for one in names if one]


def chosen(
    records: Sequence[Record], tasks: Iterable[str] = (), algorithms: Iterable[str] = ()
) -> list[Record]:
    """Select runs by task and algorithm; by default all. Raises AnalysisError if none matches.

    - tasks: the name of the task must contain one of these texts
    - algorithms: the run must use one of these, or have one of these names in its suite
    """
    texts, algorithms = list(tasks), list(algorithms)
    known = {name for record in records for name in (name_of(record), record.algorithm)}
    if missing := [name for name in algorithms if name not in known]:
        names = ", ".join(dict.fromkeys(map(name_of, records)))
        raise AnalysisError(f"no run uses the algorithm {missing[0]!r}; the runs use {names}")
    wanted_names = set(algorithms) or known
    kept = [record for record in records if wanted_names & {name_of(record), record.algorithm}]
    if not texts:
        return kept
    # Name the tasks from all runs, so that the names match those in an unfiltered report.
    named = split_tasks(records)
    wanted = [task for task in named if any(text.lower() in _searched(task) for text in texts)]
    if not wanted:
        raise AnalysisError(
            f"no task has {texts[0]!r} in its name; the tasks are: "
            f"{'; '.join(task.name for task in named)}"
        )
    paths = {run.path for task in wanted for run in task.records}
    return [record for record in kept if record.path in paths]


def _searched(task: Task) -> str:
    """Return the text that `chosen` searches: the names of the task, its data set and its model."""
    config = task.records[0].config
    return ", ".join([task.name, *(str(config.get(name, "")) for name in (_DATA, _MODEL))]).lower()
