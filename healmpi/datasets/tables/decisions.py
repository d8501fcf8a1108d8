"""Turns all that the user must decide about a table's columns into one refusal.

Each question comes with an answer. The table is read again with these answers until none is left,
so the options at the end of the refusal are known to work. If a problem remains, none are given.
"""

from __future__ import annotations

import copy
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple, TypeVar

from healmpi.datasets.data import PREDICTS, Data
from healmpi.datasets.targets import CLASSES, NUMBERS
from healmpi.settings import UsageError, toml_value
from healmpi.state import record

Reader = TypeVar("Reader", bound=Data)
Read = TypeVar("Read")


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

    def __str__(self) -> str:
        file, questions, _ = self.args
        return f"{file}: " + "; ".join(text for one in questions for text in one[:2] if text)


def undecided(settings: Any, *questions: Question) -> Undecided:
    """The error for these questions."""
    return Undecided(settings.file or settings.folder, questions)


def decided(data: Reader, read: Callable[[Reader], Read]) -> Read:
    """The result of `read(data)`. If that raises Undecided, a UsageError lists all questions."""
    trial, asked, rest = data, list[Question](), ""
    first: UsageError | None = None
    while True:
        try:
            found = read(trial)
        except UsageError as error:
            questions = _questions(error, trial)
            if not questions and first is None:
                raise
            first = first or error.with_traceback(None)
            before, trial = trial, _answered(trial, questions)
            if (trial.settings, trial.wanted) == (before.settings, before.wanted):
                rest = _without_file(error, data)
                break
            asked += questions
        else:
            if first is None:
                return found
            break
    raise _refusal(data, trial, first, asked, rest)


def _questions(error: UsageError, data: Data) -> Sequence[Question]:
    if isinstance(error, Undecided):
        return error.args[1]
    if asked := getattr(error, "asked", ()):
        return asked  # `decided` was called within `decided`
    if PREDICTS in str(error) and data.wanted == CLASSES:
        return [Question(_without_file(error, data), "", {"task": NUMBERS}, "numbers to predict")]
    return ()


def _without_file(error: UsageError, data: Data) -> str:
    if isinstance(error, Undecided):
        return str(error).removeprefix(f"{error.args[0]}: ")
    if error.args[0] in ("data.file", "data.folder"):
        return str(error.args[2])
    return str(error).removeprefix(f"{data.settings.file or data.settings.folder}: ")


def _answered(data: Reader, questions: Sequence[Question]) -> Reader:
    """A copy of the data set with the answers in its settings."""
    found, changed = copy.copy(data), dict[str, Any]()
    for name, value in (pair for one in questions for pair in one.answer.items()):
        if name == "task":
            found.wanted = value
        elif isinstance(value, tuple):
            there = changed.get(name, getattr(data.settings, name))
            changed[name] = tuple(dict.fromkeys((*there, *value)))
        else:
            changed.setdefault(name, value)
    found.settings = replace(data.settings, **changed)
    return found


def _refusal(
    data: Data, answered: Data, first: UsageError, asked: Sequence[Question], rest: str
) -> UsageError:
    """The error that lists the questions, and ends with the options that answer them.

    - first: the error of the first reading
    - rest: the problem that the answers leave; '' if there is none
    """
    if not asked:
        return first
    options = ["task.name=regression"] if answered.wanted != data.wanted else []
    for name in (item.name for item in fields(data.settings)):
        if (value := getattr(answered.settings, name)) != getattr(data.settings, name):
            is_word = isinstance(value, str) and value.isalpha() and name in ("gaps", "date_order")
            options.append(f"data.{name}={value if is_word else toml_value(value)}")
    if len(asked) == 1:
        lines = [_without_file(first, data)]
        lead = f"To go on ({asked[0].effect}), add:"
    else:
        lines = [f"{len(asked)} decisions are needed:"]
        lines += [f"  - {one.problem} -> {one.effect}" for one in asked]
        lead = "To decide as the arrows say, add:"
    if rest:
        answers = f"that ({asked[0].effect})" if len(asked) == 1 else "these answers"
        lines.append(f"Even with {answers}, a problem remains: {rest}")
    else:
        lines += [lead, "  " + " ".join(f"--set {shlex.quote(one)}" for one in options)]
    text, option = "\n".join(lines), asked[0].option if len(asked) == 1 else ""
    error = data.settings.refusal(option, text) if option else data.settings.unusable(text)
    error.asked = tuple(asked)
    return error
