"""Draws docs/packages.svg, the diagram of healmpi's packages, from the imports in the source.

python docs/generators/packages.py
"""

from __future__ import annotations

import ast
import functools
from html import escape
from itertools import chain, pairwise
from pathlib import Path
from typing import TypeGuard

import networkx

ROOT = Path(__file__).resolve().parents[2]
PICTURE = ROOT / "docs" / "packages.svg"

LAYERS = {
    "What users call": [
        ("", "__main__: python -m healmpi", "__init__: import healmpi"),
        ("", "cli: one file for each command", ""),
        ("", "", "peer: the library, with Peer"),
        ("bench: benchmarks of MPI", "api: Experiment, Suite, Result", ""),
        ("finished_runs: export, replay, check", "suites: sets of runs, tuning", "option_tables: options from Python"),
        ("", "runs: prepare, execute, resume", ""),
    ],
    "What runs the nodes": [
        ("job: this process among the ranks", "clocks: lockstep, simulated, real time", ""),
        ("", "engine: the cycles of one rank", ""),
        ("", "ledger: signed records, proofs", "results: HDF5 files, verdict"),
        ("", "config: sections, resolution, identity", ""),
        ("", "faults: plan, boundary, attacks", ""),
        ("", "transport: one process, MPI, TCP", ""),
        ("", "", "network: simulated links, machines"),
    ],
    "Inside a node": [
        ("learning: models, tasks, learners", "algorithms: HEAL, the baselines", ""),
        ("datasets: reads and divides data", "", "overlay: Elevator, other topologies"),
        ("", "node: handle(event) -> actions", ""),
        ("", "state: plain data for checkpoints", ""),
    ],
    "Used everywhere, so drawn without arrows": [
        ("plugins: finds custom classes", "messages: kinds and fields", "streams: seeded random numbers"),
        ("settings: options and TOML", "machine: cores, memory, launchers", "version: its number"),
        ("", "files: locks, replacing, text tables", ""),
    ],
}  # fmt: skip
"""Groups of rows, from top to bottom. A package may import only from the rows below its own."""

ROW_OF = {
    cell.partition(":")[0]: number
    for number, row in enumerate(chain.from_iterable(LAYERS.values()))
    for cell in filter(None, row)
}

WIDTH, BOX_WIDTH, BOX_HEIGHT, ROW_HEIGHT, MARGIN = 760, 216, 40, 62, 14

Point = tuple[int, int]
"""x and y. The place of a box is the middle of its upper edge."""


@functools.cache
def modules() -> dict[str, Path]:
    """All modules of healmpi by their dotted names."""
    files = sorted(path.relative_to(ROOT) for path in (ROOT / "healmpi").rglob("*.py"))
    return {".".join(path.with_suffix("").parts).removesuffix(".__init__"): path for path in files}


def imports(source: str, package: str) -> set[str]:
    """The modules that a source imports anywhere: in functions, for type checking, or by name.

    package: the package of the source, for relative imports
    """
    found = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            found |= {name.name for name in node.names}
        elif isinstance(node, ast.ImportFrom):
            above = package.rsplit(".", node.level - 1)[0] if node.level else None
            module = ".".join(filter(None, (above, node.module)))
            inner = (f"{module}.{name.name}" for name in node.names)
            found |= {name if name in modules() else module for name in inner}
        elif is_import_call(node) and isinstance(node.args[0], ast.Constant):
            found.add(str(node.args[0].value))
    return found


def is_import_call(node: ast.AST) -> TypeGuard[ast.Call]:
    match node:
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return name.endswith(("import_module", "__import__"))
    return False


@functools.cache
def imports_of(path: Path) -> set[str]:
    """The modules that a file imports. path: relative to the checkout."""
    return imports((ROOT / path).read_text(encoding="utf-8"), ".".join(path.parent.parts))


def module_graph() -> networkx.DiGraph:
    """An edge from each module of healmpi to each other one that it imports."""
    return networkx.DiGraph(
        (name, other)
        for name, path in modules().items()
        for other in sorted(imports_of(path))
        if other in modules() and other != name
    )


def package_of(module: str) -> str:
    """The folder or file directly in healmpi/ that a module belongs to."""
    return [*module.split("."), "__init__"][1]


def _arrows() -> list[tuple[str, str]]:
    """Imports between packages, without those that follow from others."""
    pairs = {(package_of(one), package_of(other)) for one, other in module_graph().edges}
    graph = networkx.DiGraph((one, other) for one, other in pairs if one != other)
    everywhere = ROW_OF["plugins"]
    arrows = networkx.transitive_reduction(graph).edges
    return sorted((one, other) for one, other in arrows if ROW_OF[other] < everywhere)


def _box(name: str, what: str, x: int, y: int) -> str:
    label = f"{name}/" if (ROOT / "healmpi" / name / "__init__.py").exists() else f"{name}.py"
    return (
        f'<rect x="{x - BOX_WIDTH // 2}" y="{y}" width="{BOX_WIDTH}" height="{BOX_HEIGHT}" rx="5"/>'
        f'<text x="{x}" y="{y + 17}" class="name">{label}</text>'
        f'<text x="{x}" y="{y + 33}">{escape(what)}</text>'
    )


def _direct(start: Point, end: Point) -> list[Point]:
    """The corners of an arrow from the lower edge of a box to the upper edge of another."""
    (x, y), (to_x, to_y) = start, end
    side = (to_x > x) - (to_x < x)
    x += 40 * side
    y += BOX_HEIGHT
    to_x -= 40 * side
    # A long arrow runs down beside the middle column, and turns in the first or the last gap.
    turn = to_y - 14 if abs(x - WIDTH // 2) > abs(to_x - WIDTH // 2) else y + 8
    return [(x, y), (x, turn), (to_x, turn), (to_x, to_y)]


def _detour(start: Point, end: Point) -> list[Point]:
    """The same from side to side, through the gap beside a column."""
    (x, y), (to_x, to_y) = start, end
    side = 1 if to_x > x else -1
    to_side = side if to_x == x else -side
    x += side * BOX_WIDTH // 2
    to_x += to_side * BOX_WIDTH // 2
    y += BOX_HEIGHT // 2
    to_y += BOX_HEIGHT // 2
    lane = x + side * (MARGIN if to_side != side else 2 * MARGIN - 4)
    return [(x, y), (lane, y), (lane, to_y), (to_x, to_y)]


def _crosses(corners: list[Point], box: Point) -> bool:
    left = box[0] - BOX_WIDTH // 2
    top = box[1]
    return any(
        min(x, to_x) < left + BOX_WIDTH
        and max(x, to_x) > left
        and min(y, to_y) < top + BOX_HEIGHT
        and max(y, to_y) > top
        for (x, y), (to_x, to_y) in pairwise(corners)
    )


def _arrow(start: str, end: str, places: dict[str, Point]) -> str:
    """An arrow that passes behind no box, where it would seem to begin."""
    for route in (_direct, _detour):
        corners = route(places[start], places[end])
        if not any(_crosses(corners, box) for box in places.values()):
            points = " ".join(f"{x},{y}" for x, y in corners)
            return f'<polyline points="{points}" class="arrow"/>'
    raise ValueError(f"a box is in the way from {start} to {end}: move one of them in LAYERS")


def picture() -> str:
    """The diagram as SVG."""
    bands, boxes, places, y = [], [], {}, 0
    for title, rows in LAYERS.items():
        height = len(rows) * ROW_HEIGHT + MARGIN
        bands.append(
            f'<rect y="{y}" width="{WIDTH}" height="{height - 4}" class="band"/>'
            f'<text x="8" y="{y + 17}" class="title">{title}</text>'
        )
        for number, row in enumerate(rows):
            for column, cell in enumerate(row):
                if cell:
                    name, what = cell.split(": ")
                    x = WIDTH // 2 + (column - 1) * (BOX_WIDTH + 2 * MARGIN)
                    places[name] = x, y + number * ROW_HEIGHT + 24
                    boxes.append(_box(name, what, *places[name]))
        y += height
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y}" width="{WIDTH}">',
            "<style>text{font:12px sans-serif;text-anchor:middle;fill:#222}"
            ".name{font:bold 14px monospace}.title{text-anchor:start;font-weight:bold;fill:#567}"
            "rect{fill:#fff;stroke:#567}.band{fill:#edf1f5;stroke:none}"
            ".arrow{fill:none;stroke:#567;marker-end:url(#tip)}</style>",
            '<marker id="tip" refX="7" refY="4" markerWidth="8" markerHeight="8" orient="auto">'
            '<path d="M0 0L8 4L0 8Z" fill="#567"/></marker>',
            *bands,
            *(_arrow(one, other, places) for one, other in _arrows()),
            *boxes,
            "</svg>\n",
        ]
    )


if __name__ == "__main__":
    PICTURE.write_text(picture(), encoding="utf-8")
