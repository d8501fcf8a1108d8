"""Turns all that the user must decide about a table's columns into one refusal.

Each question comes with an answer. The table is read again with these answers until none is left,
so the options at the end of the refusal are known to work. If a problem remains, none are given.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple

from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import NUMBERS
from healmpi.settings import UsageError, toml_value
from healmpi.state import record

SOURCE = "source"
"""A `Question.option`: whichever option names the table."""

_OF_SOURCES = ("data", "data.file", "data.folder", "data.name")
"""The options whose refusals are about the table as a whole."""


@record
class Question(NamedTuple):
    """Something that the user must decide.

    - problem: the column, and what is wrong with it
    - ways: the options that decide it
    - answer: one of them, as values of options in `data`; tuples are added to what is there
    - effect: what the answer does
    - option: the option that a refusal begins with; '': it begins with the file
    """

    problem: str
    ways: str
    answer: Mapping[str, Any]
    effect: str
    option: str = ""


@record
class Undecided(UsageError):
    """Questions about a table. The arguments are its file, and a tuple of Question."""

    @property
    def questions(self) -> tuple[Question, ...]:
        return self.args[1]

    @property
    def problem(self) -> str:
        """The message without the file."""
        texts = (text for question in self.questions for text in (question.problem, question.ways))
        return "; ".join(filter(None, texts))

    def __str__(self) -> str:
        return f"{self.args[0]}: {self.problem}"


def undecided(settings: Any, *questions: Question) -> Undecided:
    """The error for these questions."""
    return Undecided(settings.file or settings.folder, questions)


def for_regression(settings: Any, problem: str) -> Undecided:
    """The error for labels that are rather numbers to predict."""
    return undecided(settings, Question(problem, "", {"task": NUMBERS}, "numbers to predict"))


def decided[Result](reading: Reading, read: Callable[[Reading], Result]) -> Result:
    """The result of `read(reading)`. If that raises Undecided, a UsageError lists all questions."""
    try:
        return read(reading)
    except Undecided as error:
        first = Undecided(*error.args)  # without the frames, which hold all cells

    asked: list[Question] = []
    trial = reading
    remaining: UsageError | None = first
    while isinstance(remaining, Undecided):
        answered = _answered(trial, remaining.questions)
        if answered == trial:
            break
        asked += remaining.questions
        trial = answered
        try:
            read(trial)
            remaining = None
        except UsageError as error:
            remaining = error.with_traceback(None)
    if not asked:
        raise reading.settings.unusable(first.problem)
    raise _refusal(reading, asked, first.problem, _ending(reading, trial, asked, remaining))


def _answered(reading: Reading, questions: Sequence[Question]) -> Reading:
    """The reading with the answers in its settings."""
    changes: dict[str, Any] = {}
    for question in questions:
        for name, value in question.answer.items():
            if isinstance(value, tuple):
                present = changes.get(name, getattr(reading.settings, name))
                changes[name] = tuple(dict.fromkeys((*present, *value)))
            else:
                changes.setdefault(name, value)
    wanted = changes.pop("task", reading.wanted)
    return replace(reading, wanted=wanted, settings=replace(reading.settings, **changes))


def _ending(
    reading: Reading, answered: Reading, asked: Sequence[Question], remaining: UsageError | None
) -> str:
    """The options that answer the questions, or the problem that remains with them."""
    if remaining is not None:
        answers = f"that ({asked[0].effect})" if len(asked) == 1 else "these answers"
        return f"Even with {answers}, a problem remains: {_without_file(remaining)}"
    options = ["task.name=regression"] if answered.wanted != reading.wanted else []
    for name in (item.name for item in fields(reading.settings)):
        value = getattr(answered.settings, name)
        if value != getattr(reading.settings, name):
            is_word = name in ("gaps", "date_order")
            options.append(f"data.{name}={value if is_word else toml_value(value)}")
    purpose = f"To go on ({asked[0].effect})" if len(asked) == 1 else "To decide as the arrows say"
    return f"{purpose}, add:\n  " + " ".join(f"--set {shlex.quote(option)}" for option in options)


def _without_file(error: UsageError) -> str:
    if isinstance(error, Undecided):
        return error.problem
    option, _, allowed = error.args
    return allowed if option in _OF_SOURCES else str(error)


def _refusal(
    reading: Reading, asked: Sequence[Question], first_problem: str, ending: str
) -> UsageError:
    if len(asked) > 1:
        lines = [f"  - {question.problem} -> {question.effect}" for question in asked]
        return reading.settings.unusable(
            "\n".join([f"{len(asked)} decisions are needed:", *lines, ending])
        )
    text = f"{first_problem}\n{ending}"
    option = asked[0].option
    if option == SOURCE:
        return reading.refused(text)
    return reading.settings.refusal(option, text) if option else reading.settings.unusable(text)
