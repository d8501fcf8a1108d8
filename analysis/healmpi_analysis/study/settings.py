"""Sort groups of runs by the setting in which they meet, and find the subject of a report.

A *setting* is what an algorithm cannot choose: task, faults, nodes, network and machines. The
*subject* is the algorithm that is compared with all others.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from healmpi_analysis.contest.races import is_surrounding
from healmpi_analysis.contest.results import is_heal
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.groups import (
    Group,
    Task,
    differences,
    group_records,
    has_own_rule,
    is_central,
    is_own,
    name_of,
)
from healmpi_analysis.records import Record, by
from healmpi_analysis.scenario import FAULT_FREE

Subject = Callable[[Record], bool]
"""Whether a run belongs to the subject."""

LENGTH = ("clock.kind", "run.cycles", "run.seconds", "run.megabytes")
"""Final scores are compared only if these options are the same."""


@dataclass(frozen=True, slots=True)
class Setting:
    """The groups that meet in a setting.

    - name: the faults, and what else tells the setting from others of its task
    - groups: the subject first; their variants are named by their differences within the setting
    - references: the central baselines of the task, which are shown but not ranked
    """

    task: str
    name: str
    groups: tuple[Group, ...]
    references: tuple[Group, ...] = ()


def subject_of(records: Sequence[Record], wanted: str = "") -> Subject:
    """Return the algorithm with this name.

    Without a name, return the algorithms with a custom rule, or else those with a custom topology,
    or else HEAL's variants. Raises AnalysisError.
    """
    if not wanted:
        candidates = (subject for subject in (has_own_rule, is_own) if any(map(subject, records)))
        return next(candidates, is_heal)
    names = dict.fromkeys(map(name_of, records))
    if wanted in names:
        return lambda run: name_of(run) == wanted
    if any(run.algorithm == wanted for run in records):
        return lambda run: run.algorithm == wanted
    raise AnalysisError(f"--subject {wanted!r} is not allowed: expected one of {', '.join(names)}")


def settings_of(task: Task, subject: Subject) -> list[Setting]:
    """Return the settings of a task, those without faults first."""
    groups = [group for group in task.groups if not is_central(group)] or list(task.groups)
    references = tuple(group for group in task.groups if is_central(group) != is_central(groups[0]))
    groups.sort(key=lambda group: (group.scenario != FAULT_FREE, group.scenario))
    varying = _varying(groups)

    def name(group: Group) -> str:
        options = [f"{option} {group.config.get(option)}" for option in varying]
        return ", ".join([group.scenario, *options])

    settings = []
    for title, alike in by(groups, name).items():
        alike.sort(key=lambda group: not subject(group.runs[0]))
        settings.append(Setting(task.name, title, _renamed(alike), references))
    return settings


def _varying(groups: Sequence[Group]) -> list[str]:
    """The options besides the faults that tell settings apart.

    A length does only if some algorithm was run with several. In a race, each has its own.
    """
    options = [name for name in differences([g.config for g in groups]) if is_surrounding(name)]

    def place(group: Group) -> tuple:
        return name_of(group.runs[0]), group.scenario, *map(group.config.get, options)

    repeated = by(groups, place).values()
    for option in LENGTH:
        if any(len({group.config.get(option) for group in alike}) > 1 for alike in repeated):
            options.append(option)
    return options


def _renamed(groups: Sequence[Group]) -> tuple[Group, ...]:
    """Within a setting, names need not repeat what tells it from the others."""
    again = group_records([run for group in groups for run in group.runs])
    variants = {group.runs[0].path: group.variant for group in again}
    return tuple(replace(group, variant=variants[group.runs[0].path]) for group in groups)


def titles_of(settings: Sequence[Setting]) -> list[str]:
    """Return a heading for each setting. It names the task if there are several."""
    if len({setting.task for setting in settings}) == 1:
        return [setting.name for setting in settings]
    return [f"{setting.task}: {setting.name}" for setting in settings]
