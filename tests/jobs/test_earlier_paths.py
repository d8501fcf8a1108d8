"""The scripts and recipes that earlier manuals named still work at their paths, through links."""

import re
import runpy
import sys

import pytest
from support.launch import ROOT, finish, start

SCRIPTS = {
    "jobs/benchmark.py": ("--help", 0, "--only"),
    "jobs/benchmarks/peers.py": ("--help", 0, "--osu"),
    "jobs/differences.py": ("", 1, "FOLDER BASE"),
    "jobs/federated_rate.py": ("--help", 0, "--rounds"),
    "jobs/gossipy_rate.py": ("--help", 0, "--rounds"),
    "jobs/healing.py": ("--help", 1, "[RUNS]"),
    "jobs/peers.py": ("--help", 0, "--osu"),
    "tests/on_hosts.py": ("--help", 1, "[SCENARIO ...]"),
    "tests/realtime.py": ("--help", 0, "--first"),
    "tests/reference.py": ("show", 0, "[run]"),
    "tests/slurm_cluster.sh": ("", 2, "start DIR"),
    "tests/support/realtime_runs.py": ("--help", 0, "--first"),
    "tests/transcript.py": ("show central", 0, "central: "),
}
"""Link -> (arguments, exit code, a part of the output). Each script has loaded all its parts by then."""

FILES = {
    "jobs/apptainer.def": "jobs/packaging/apptainer.def",
    "jobs/conda": "jobs/packaging/conda",
    "jobs/pingpong.c": "jobs/benchmarks/pingpong.c",
}
"""Link -> its target, which another program reads."""


def test_all_links_are_listed_and_survive_a_move_of_the_checkout():
    links = [
        one for top in ("jobs", "tests") for one in (ROOT / top).rglob("*") if one.is_symlink()
    ]
    assert {str(link.relative_to(ROOT)) for link in links} == {*SCRIPTS, *FILES}
    assert [link for link in links if link.readlink().is_absolute() or not link.exists()] == []
    assert {link: str((ROOT / link).resolve().relative_to(ROOT)) for link in FILES} == FILES


@pytest.mark.parametrize("link", SCRIPTS)
def test_a_script_starts_through_its_link(link, tmp_path):
    arguments, code, expected = SCRIPTS[link]
    program = "bash" if link.endswith(".sh") else sys.executable
    done = finish(start([program, ROOT / link, *arguments.split()], tmp_path), 280)
    assert done.code == code and expected in done.out + done.err, done


@pytest.mark.parametrize(
    ("earlier", "now"), [("firewalled_team", "firewalls"), ("learning_team", "divergence")]
)
def test_a_benchmark_starts_from_its_earlier_place_among_the_tests(earlier, now, monkeypatch):
    monkeypatch.setattr(f"{now}.main", lambda: sys.exit(now))
    with pytest.raises(SystemExit, match=now):
        runpy.run_path(str(ROOT / f"tests/support/{earlier}.py"), run_name="__main__")


def test_the_conda_recipe_builds_this_checkout():
    """rattler-build follows the link before it reads the relative path."""
    folder = (ROOT / "jobs/conda").resolve()
    (path,) = re.findall(r"^  path: (.*)$", (folder / "recipe.yaml").read_text(), re.MULTILINE)
    assert (folder / path).resolve() == ROOT


def test_the_benchmark_accepts_the_earlier_name_of_a_group(tmp_path):
    """The number of rounds is checked after the group, and ends the program before it measures."""
    words = [sys.executable, ROOT / "jobs/benchmark.py", "--only", "presets", "--rounds", "0"]
    done = finish(start(words, tmp_path), 280)
    assert done.code == 2 and "--rounds = 0 is not allowed" in done.err
