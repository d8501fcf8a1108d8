"""A command that healmpi prints for pasting has each path as one word."""

import re
import shlex
from pathlib import Path

import pytest
from support.launch import sets

from healmpi.cli import dispatch

NAME = f"it's my $(run); {'a b ' * 20}x"
OUT = f"{NAME}.h5"
TINY = sets("data.dataset=synthetic", "data.samples=120", "run.nodes=4", "run.cycles=3")
RULE = """
import pathlib
from healmpi.node import MixingRule
class Mine(MixingRule):
    def mix(self, received):
        if self.cycle == 2:
            END
        return self.mean(received)
"""


@pytest.fixture
def words_of(tmp_path, monkeypatch, capfd):
    """Run healmpi, and return the words of the command that a pattern finds in its output."""
    monkeypatch.chdir(tmp_path)

    def run(pattern, *arguments):
        capfd.readouterr()
        dispatch.main(list(arguments))
        return shlex.split(re.search(pattern, "".join(capfd.readouterr()))[1])

    return run


def with_rule(file, end):
    Path(file).write_text(RULE.replace("END", end))
    return ["run", *TINY, *sets(f"rule.factory={file}:Mine", "topology.name=ring"), "-o", OUT]


def test_a_run_and_a_suite(words_of):
    run = "run", *TINY, "-o", OUT, "--force"
    assert words_of("figures: (.*)", *run) == ["healmpi-report", OUT, "-o", "report"]
    assert words_of("after a kill: (.*)", *run) == ["healmpi", "merge", OUT]
    Path("s.toml").write_text("[axes]\nseed = [1]")
    assert words_of("figures: (.*)", "suite", "s.toml", *TINY, "-o", NAME)[1] == NAME


def test_the_advice_on_the_parts_of_a_failed_run(words_of):
    run = with_rule("failing.py", "raise MemoryError")
    dispatch.main(run)
    assert words_of("`(healmpi merge .*?)`", *run) == ["healmpi", "merge", OUT]
    assert words_of("`(healmpi merge .*?)`", "info", OUT) == ["healmpi", "merge", OUT]


def test_the_advice_on_an_edited_file(words_of):
    file = Path("my rules/stopping.py")
    file.parent.mkdir()
    run = [*with_rule(file, f"pathlib.Path({OUT + '.stop'!r}).touch()"), "--resume"]
    dispatch.main(run)
    file.write_text(file.read_text() + "# edited\n")
    (path,) = words_of(r"--edited (.*?)\)", *run)
    assert Path(path).samefile(file)
