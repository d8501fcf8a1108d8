"""The tests that tests/promises.md names exist, and `bash jobs/test.sh` runs them."""

import importlib
import itertools
import re

import pytest
from launch import ROOT

PAGE = (ROOT / "tests/promises.md").read_text(encoding="utf-8")
NAMED = re.findall(r"`(\w+)::(\w+)`", PAGE)
FILES = {path.stem: path for path in (ROOT / "tests").rglob("test_*.py")}

LONG_MARKS = {"mpi", "slurm", "hosts", "slow"}


def marks_of(owner):
    marks = getattr(owner, "pytestmark", [])
    return marks if isinstance(marks, list) else [marks]


def has_short_case(marks):
    """marks: those of a function and its module. Its parameters may have further ones."""
    axes = [mark.args[1] for mark in marks if mark.name == "parametrize"]
    for case in itertools.product(*axes):
        further = [mark for value in case for mark in getattr(value, "marks", ())]
        names = {mark.name for mark in marks + further}
        if "smoke" in names or names.isdisjoint(LONG_MARKS):
            return True
    return False


@pytest.mark.parametrize("subject", sorted({subject for subject, _ in NAMED}))
def test_each_named_test_has_a_short_case(subject, monkeypatch):
    path = FILES[f"test_{subject}"]
    monkeypatch.syspath_prepend(path.parent)
    module = importlib.import_module(path.stem)
    names = [f"test_{name}" for file, name in NAMED if file == subject]
    only_long = [
        name
        for name in names
        if not has_short_case(marks_of(module) + marks_of(getattr(module, name)))
    ]
    assert not only_long, "mark a case `smoke`, or name another test in tests/promises.md"


def test_the_named_files_exist():
    assert NAMED
    assert {*re.findall(r"`(test_\w+)\.py`", PAGE)} <= FILES.keys()
