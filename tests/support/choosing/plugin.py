"""Runs one tier of the tests, starts long files first, and says what it has left out."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Mapping
from pathlib import Path
from typing import Any

import pytest
from support.choosing import durations
from support.choosing.durations import FIXTURE, Duration, Key, key_of
from support.choosing.measuring import Renewal, Stopwatch
from support.choosing.promises import promised_tests
from support.choosing.tiers import Case, Tiers

LEFT_OUT_FILE = "build/left-out.txt"

REPORT = pytest.StashKey[tuple[list[str], list[str]]]()
"""The lines for the terminal, and the ids of the cases that are left out."""


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("choosing tests by their cost").addoption
    add("--tier", choices=("short", "gate"), help="run only this tier; jobs/test.sh explains them")
    add("--commit", default="", help="the commit that chooses the gate's share of costly tests")
    add("--store-durations", action="store_true", help=f"renew {durations.FILE}")
    add("--processor-times", metavar="FILE", type=Path, help="write the durations there instead")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.store_durations or config.option.processor_times:
        config.pluginmanager.register(Stopwatch())
        if not hasattr(config, "workerinput"):
            path = config.option.processor_times or config.rootpath / durations.FILE
            config.pluginmanager.register(Renewal(path))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    stored = durations.read(config.rootpath / durations.FILE)
    promised = promised_tests(config.rootpath)
    cases = {item: _case_of(item, stored, promised) for item in items}
    tiers = Tiers([*cases.values()], stored)
    if config.option.tier:
        chosen = _chosen(tiers, config)
        config.hook.pytest_deselected(items=[item for item in items if cases[item] not in chosen])
        items[:] = [item for item in items if cases[item] in chosen]
        covered = chosen | tiers.short
        left_out = {item.nodeid: case for item, case in cases.items() if case not in covered}
        config.stash[REPORT] = _summary(left_out, tiers, config), [*left_out]
        if hasattr(config, "workeroutput"):
            config.workeroutput["left_out"] = config.stash[REPORT]

    by_file = defaultdict(list)
    for item in items:
        by_file[item.path].append(cases[item])
    costs_s = {path: tiers.cost_s(in_file) for path, in_file in by_file.items()}
    items.sort(key=lambda item: -costs_s[item.path])


def _case_of(
    item: pytest.Function, stored: Mapping[Key, Duration], promised: Container[tuple[str, str]]
) -> Case:
    key = key_of(item.nodeid)
    fixtures = (Key(key.file, FIXTURE + name) for name in item.fixturenames)
    return Case(
        key=key,
        fixtures=frozenset(fixture for fixture in fixtures if fixture in stored),
        marks=frozenset(mark.name for mark in item.iter_markers()),
        is_promised=(item.path.name, item.originalname) in promised,
    )


def _chosen(tiers: Tiers, config: pytest.Config) -> set[Case]:
    if config.option.tier == "short":
        return tiers.short
    return tiers.always | tiers.shares[tiers.turn_of(config.option.commit)]


def _summary(left_out: Mapping[str, Case], tiers: Tiers, config: pytest.Config) -> list[str]:
    minutes = tiers.cost_s(left_out.values()) / 60
    folders = Counter(Path(case.key.file).parts[1] for case in left_out.values())
    lines = [
        f"{len(left_out)} cases, about {minutes:.0f} minutes of one core. {LEFT_OUT_FILE} lists them.",
        ", ".join(f"{folder} {count}" for folder, count in folders.most_common()),
    ]
    if config.option.tier == "gate":
        commit = config.option.commit
        share = f"share {tiers.turn_of(commit) + 1} of {len(tiers.shares)}"
        lines.append(f"This was {share}. To repeat it: bash jobs/test.sh gate --commit={commit}")
    return [*lines, "To leave nothing out: bash jobs/test.sh all"]


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """With xdist only the workers collect, and all make the same choice."""
    if report := getattr(node, "workeroutput", {}).get("left_out"):
        node.config.stash[REPORT] = report


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    lines, left_out = config.stash.get(REPORT, ([], []))
    if not left_out or hasattr(config, "workerinput"):
        return
    listing = config.rootpath / LEFT_OUT_FILE
    listing.parent.mkdir(exist_ok=True)
    listing.write_text("\n".join(left_out) + "\n", encoding="utf-8")
    terminalreporter.section("left out")
    for line in lines:
        terminalreporter.line(line)
