"""Tests are chosen by their stored cost. Measured times are those of a counted clock."""

import os
import random
import re
import subprocess
import sys

import pytest
from support.checkout import BENCHMARKS, SUPPORT
from support.choosing import durations
from support.choosing.durations import Duration, Key, key_of
from support.choosing.tiers import SHARE_S, Case, Tiers

TESTS = """
import pytest
from support.choosing import durations, measuring
spent_s = []
measuring.clocks = lambda: durations.Duration(sum(spent_s), sum(spent_s))

@pytest.fixture(scope="module")
def shared(): spent_s.append(9)

def test_quick(): spent_s.append(0.01)

def test_first_user(shared): pass

def test_second_user(shared): pass

@pytest.mark.parametrize("time_s", [2, 1])
def test_cheap(time_s): spent_s.append(time_s)

@pytest.mark.parametrize("case", "ab")
def test_promised(case): spent_s.append(50)

@pytest.mark.smoke
def test_smoke(): spent_s.append(50)

@pytest.mark.gate
def test_gate(): spent_s.append(50)

@pytest.mark.parametrize("case", range(3))
def test_costly(case): spent_s.append(5000)
"""


def run_pytest(root, *options):
    """Return the names of the cases that pass, and all output."""
    plugins = "-p", "xdist.plugin", "-p", "support.choosing.plugin"
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [
        sys.executable,
        "-B",
        "-m",
        "pytest",
        "--basetemp=temporary",
        "-rp",
        *plugins,
        *options,
    ]
    printed = subprocess.check_output(command, cwd=root, env=environment, text=True, timeout=280)
    return {*re.findall(r"^PASSED .*::test_(.*)$", printed, re.MULTILINE)}, printed


@pytest.fixture
def root(tmp_path):
    """A project whose tests have been measured in a worker."""
    (tmp_path / "pytest.ini").write_text(
        f"[pytest]\npythonpath = '{SUPPORT.parent}' '{BENCHMARKS}'\n"
    )
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_a.py").write_text(TESTS)
    (tmp_path / "tests/promises.md").write_text("| a promise | `a::promised` |")
    run_pytest(tmp_path, "-n", "1", "--store-durations")
    return tmp_path


@pytest.mark.gate
def test_each_tier_has_its_cases_and_the_gate_names_all_others(root):
    added = TESTS.replace("range(3)", "range(4)") + "\ndef test_new(): pass\n"
    (root / "tests/test_a.py").write_text(added)
    short, _ = run_pytest(root, "--tier=short")
    assert short == {"quick", "promised[a]", "smoke", "new", "costly[3]"}

    gate, printed = run_pytest(root, "--tier=gate", "--commit=abc", "-n", "1")
    assert gate >= {"first_user", "second_user", "cheap[1]", "gate"}
    assert "bash jobs/test.sh gate --commit=abc" in printed
    left_out = re.findall("::test_(.*)", (root / "build/left-out.txt").read_text())
    assert sum(name.startswith("costly") for name in left_out) >= 2

    everything, _ = run_pytest(root)
    assert len(everything) == 14
    assert sorted([*short, *gate, *left_out]) == sorted(everything)


def test_a_renewal_keeps_what_it_has_not_measured_and_drops_what_is_gone(root):
    def renewed(text, *options):
        (root / "tests/test_a.py").write_text(text)
        run_pytest(root, "--store-durations", *options)
        return durations.read(root / durations.FILE)

    first = durations.read(root / durations.FILE)
    assert first[Key("tests/test_a.py", "@shared")] == (9, 9)
    assert first[Key("tests/test_a.py", "first_user")] == (0, 0)
    quick = key_of("tests/test_a.py::test_quick")
    assert renewed(TESTS.replace("spent_s.append(0.01)", "pytest.skip()")) == first
    assert renewed(TESTS.replace("0.01", "7"), "-k", "quick") == first | {quick: (7, 7)}
    assert renewed(TESTS.replace("test_quick", "gone")).keys() == first.keys() - {quick}


@pytest.mark.parametrize("seed", range(3))
def test_commits_give_each_case_its_turn_in_shares_of_about_equal_cost(seed):
    rng = random.Random(seed)
    stored = {}
    for number in range(300):
        key = Key(f"file {rng.randrange(30)}", f"test {rng.randrange(4)}", str(number))
        stored[key] = Duration(rng.uniform(0, 0.01), rng.choice((0.01, 1, SHARE_S / 20)))
    tiers = Tiers([*map(Case, stored)], stored)

    turns = {tiers.turn_of(f"{rng.getrandbits(160):040x}") for _ in range(60)}
    parts = tiers.short, tiers.always, *(tiers.shares[turn] for turn in turns)
    assert sorted(case.key for part in parts for case in part) == sorted(stored)
    for share in tiers.shares:
        assert tiers.cost_s(share) == pytest.approx(SHARE_S, rel=0.2)


def test_no_tier_has_a_case_that_is_only_in_all_even_if_it_is_new():
    large = Case(Key("file", "large"), marks=frozenset({"only_in_all"}))
    tiers = Tiers([large], {})
    assert (tiers.short, tiers.always, tiers.shares) == (set(), set(), [set()])


def test_a_case_that_waits_or_needs_slurm_is_not_quick():
    waiting = Case(Key("file", "waits"))
    skipped = Case(Key("file", "submits"), marks=frozenset({"slurm"}))
    tiers = Tiers([waiting, skipped], {waiting.key: Duration(60, 0), skipped.key: Duration(0, 0)})
    assert (tiers.short, tiers.always, tiers.shares) == (set(), {skipped}, [{waiting}])
