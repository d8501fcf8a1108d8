"""A rank makes few calls on paths, since thousands of ranks share one file system."""

import inspect
import re
import shutil
import sys

import pytest
from support.launch import finish, mpirun, sets, start

from healmpi.machine import frame_modules

MOST_CALLS = 15_000


@pytest.mark.mpi
@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
@pytest.mark.parametrize(
    "command",
    [
        ["run", *sets("run.cycles=1"), "-o", "a.h5"],
        ["suite", "C", *sets("model.hidden=[8]"), "-o", "C"],
    ],
    ids=["run", "suite"],
)
def test_each_rank_makes_at_most_15000_calls_on_paths(tmp_path, command):
    *launcher, python = mpirun("openmpi", 2)
    traced = 'exec strace -f -c -e trace=%file -o "rank-$OMPI_COMM_WORLD_RANK" "$@"'
    rank = ["bash", "-c", traced, "bash", python, "-m", "mpi4py", "-m", "healmpi", *command]
    # Storing byte code happens only once in an installation, and does not belong to a start.
    done = finish(start([*launcher, *rank], tmp_path, PYTHONDONTWRITEBYTECODE="1"), 280)
    assert done.code == 0, done
    for name in ("rank-0", "rank-1"):
        table = (tmp_path / name).read_text()
        (total,) = re.findall(r"^.* total$", table, re.MULTILINE)
        assert int(total.split()[3]) <= MOST_CALLS, table


def test_inspect_finds_the_same_modules_as_before(monkeypatch):
    foreign = {"__name__": "re", "sys": sys}
    exec("frame = sys._getframe()", foreign)
    things = [sys._getframe(), sys._getframe(1), foreign["frame"], re.findall, re, 3]
    before = [inspect.getmodule(thing) for thing in things]
    monkeypatch.setattr(inspect, "getmodule", inspect.getmodule)  # which undoes the next line
    frame_modules.find_by_name()
    assert [inspect.getmodule(thing) for thing in things] == before
    assert before[0] is sys.modules[__name__] and before[2] is None
