"""The code that visitors read first has one step on a line, and names that say what a value is."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[1] / "healmpi"

READ_FIRST = (
    "algorithms/eager.py",
    "algorithms/heal",
    "algorithms/heal_fast",
    "api",
    "datasets",
    "peer",
    "text_tables",
    "overlay",
)

VAGUE_NAMES = ("one", "found", "how")
PREDICATES = ("bool", "any", "all", "isinstance", "startswith", "endswith")

PARALLEL = "parallel assignment"
VAGUE = "vague name"
MULTIPLIED = "sequence multiplied by a condition"


def is_parallel(node: ast.AST) -> bool:
    """Whether this is `a, b = x, y`, and no swap."""
    if not isinstance(node, ast.Assign) or not isinstance(node.value, ast.Tuple):
        return False
    values = sorted(map(ast.unparse, node.value.elts))
    return any(
        isinstance(target, ast.Tuple | ast.List) and sorted(map(ast.unparse, target.elts)) != values
        for target in node.targets
    )


def bound_name(node: ast.AST) -> str | None:
    match node:
        case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name):
            return name
        case ast.ExceptHandler(name=name) | ast.MatchAs(name=name) | ast.MatchStar(name=name):
            return name
    return None


def is_sequence(node: ast.AST) -> bool:
    if isinstance(node, ast.Constant):
        return isinstance(node.value, str | bytes)
    return isinstance(node, ast.JoinedStr | ast.List | ast.Tuple | ast.ListComp)


def is_condition(node: ast.AST) -> bool:
    """Whether the form or the name of an expression shows that it is true or false."""
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=operands):
            return any(map(is_condition, operands))
        case ast.Call(func=function):
            return is_condition(function)
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name in PREDICATES or name.lstrip("_").startswith(("is_", "has_", "are_"))
    return False


def is_multiplied(node: ast.AST) -> bool:
    """Whether this is like `"s" * (count != 1)`. The sequence must be written out, because an array
    may well be multiplied by a mask.
    """
    if not isinstance(node, ast.BinOp) or not isinstance(node.op, ast.Mult):
        return False
    factors = (node.left, node.right)
    return any(map(is_sequence, factors)) and any(map(is_condition, factors))


def dense_lines(source: str) -> Iterator[tuple[int, str]]:
    """Yield the number of each dense line, and what makes it dense."""
    for node in ast.walk(ast.parse(source)):
        if is_parallel(node):
            yield node.lineno, PARALLEL
        if bound_name(node) in VAGUE_NAMES:
            yield node.lineno, VAGUE
        if is_multiplied(node):
            yield node.lineno, MULTIPLIED


def complaints(path: Path) -> Iterator[str]:
    """Describe each dense line of a file, or of the files below a folder."""
    files = sorted(path.rglob("*.py")) if path.is_dir() else [path]
    for file in files:
        source = file.read_text(encoding="utf-8")
        lines = source.split("\n")
        for number, habit in sorted(set(dense_lines(source))):
            yield f"{file}:{number}: {habit}: {lines[number - 1].strip()}"


@pytest.mark.parametrize("part", READ_FIRST)
def test_the_code_that_is_read_first_has_no_dense_line(part):
    assert list(complaints(PACKAGE / part)) == []


@pytest.mark.parametrize(
    ("source", "habit"),
    [
        ("hubs, cycle = [], 0", PARALLEL),
        ("news, self.news = self.news, None", PARALLEL),
        ("pair = first, *rest = hub, *clients", PARALLEL),
        ("found = search()", VAGUE),
        ("[one.id for one in hubs]", VAGUE),
        ("def split(*how): ...", VAGUE),
        ("lambda one: one.id", VAGUE),
        ("if found := search(): ...", VAGUE),
        ("'s' * (count != 1)", MULTIPLIED),
        ("f'{count} late' * self._is_late", MULTIPLIED),
        ("(not hubs) * [node]", MULTIPLIED),
        ("(hub,) * bool(clients)", MULTIPLIED),
        ("[hub] * (alive and cycle > 0)", MULTIPLIED),
    ],
)
def test_each_dense_habit_is_found(source, habit):
    assert list(dense_lines(source)) == [(1, habit)]


@pytest.mark.parametrize(
    "source",
    [
        "view[0], view[last] = view[last], view[0]",
        "cycle, model = sent",
        "sent = cycle, model",
        "table.join(other, how='left')",
        "[None] * (count or 1)",
        "weights * (ages < limit)",
    ],
)
def test_swaps_tuples_repetitions_and_masks_are_not_dense(source):
    assert list(dense_lines(source)) == []


def test_a_complaint_names_the_file_and_the_line_at_any_depth(tmp_path):
    file = tmp_path / "roster" / "node.py"
    file.parent.mkdir()
    file.write_text("cycle = 0\nfound = []\n")
    assert list(complaints(tmp_path)) == [f"{file}:2: vague name: found = []"]
