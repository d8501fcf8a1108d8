"""Turns all that the user must decide about a table into one refusal.

Each question comes with an answer. The table is read again with these answers until none is left,
so the options at the end of the refusal are known to work. If a problem remains, none are given.
"""

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple

from healmpi.datasets.formats.options import UnusableFile
from healmpi.datasets.reading import Reading
from healmpi.settings import UsageError, toml_value
from healmpi.state import record


@record
class Question(NamedTuple):
    """Something that the user must decide.

    - problem, ways: what is wrong, and the options that decide it
    - answer: one of them, as values of options in `data`; tuples are added to what is there
    - effect: what the answer does
    """

    problem: str
    ways: str
    answer: Mapping[str, Any]
    effect: str


@record
class Undecided(UsageError):
    """Questions about a table. `asking` creates it, with one question."""

    @property
    def questions(self) -> tuple[Question, ...]:
        return self.args[1]

    def __str__(self) -> str:
        return "; ".join(f"{question.problem}; {question.ways}" for question in self.questions)


def asking(problem: str, ways: str, effect: str, **answer: Any) -> Undecided:
    """The error for a Question."""
    return Undecided("data", (Question(problem, ways, answer, effect),))


def decided[Result](reading: Reading, read: Callable[[Reading], Result]) -> Result:
    """The result of `read(reading)`. If that raises Undecided, a UsageError lists all questions."""
    asked: list[Question] = []
    trial = reading
    while True:  # it ends, since each answer changes one of a limited number of options
        try:
            result = read(trial)
            break
        except UsageError as error:
            questions = error.questions if isinstance(error, Undecided) else ()
            if not (asked or questions):
                raise
            if (answered := _answered(trial, questions)) == trial:
                rest = error.args[2] if isinstance(error, UnusableFile) else error
                ending = f"Even then, a problem remains: {rest}" if asked else str(rest)
                raise _refusal(reading, asked, ending) from None
        asked += questions
        trial = answered
    if not asked:
        return result
    purpose = f"To go on ({asked[0].effect})" if len(asked) == 1 else "To decide as the arrows say"
    raise _refusal(reading, asked, f"{purpose}, add:\n  {_options(reading, trial)}")


def _answered(reading: Reading, questions: Sequence[Question]) -> Reading:
    changes: dict[str, Any] = {}
    for question in questions:
        for name, value in question.answer.items():
            if isinstance(value, tuple):
                changes.setdefault(name, list(reading.settings.columns(name))).extend(value)
            else:
                changes[name] = value
    for name, value in changes.items():
        changes[name] = tuple(dict.fromkeys(value)) if isinstance(value, list) else value
    wanted = changes.pop("task", reading.wanted)
    return replace(reading, wanted=wanted, settings=replace(reading.settings, **changes))


def _options(reading: Reading, answered: Reading) -> str:
    options = ["task.name=regression"] if answered.wanted != reading.wanted else []
    for name in (option.name for option in fields(reading.settings)):
        value = getattr(answered.settings, name)
        if value != getattr(reading.settings, name):
            is_word = name in ("gaps", "date_order")
            options.append(f"data.{name}={value if is_word else toml_value(value)}")
    return " ".join(f"--set {shlex.quote(option)}" for option in options)


def _refusal(reading: Reading, asked: Sequence[Question], ending: str) -> UsageError:
    lines = [f"{question.problem}; {question.ways}" for question in asked]
    if len(asked) > 1:
        arrows = (f"  - {question.problem} -> {question.effect}" for question in asked)
        lines = [f"{len(asked)} decisions are needed:", *arrows]
    return reading.settings.unusable("\n".join([*lines, ending]))
