"""jobs/benchmarks/beside_c.py reads the output of other benchmarks and compares healmpi with messages in C."""

from __future__ import annotations

import re
import runpy
import shutil

import pytest
from support.launch import PREFIXES, ROOT, finish, python, start

OSU = """
# OSU MPI Latency Test v7.5
# Size       Avg Latency(us)
1                       0.23
1048576               151.07
"""
INTEL = """
#---------------------------------------------------
# Benchmarking PingPong
# #processes = 2
#---------------------------------------------------
       #bytes #repetitions      t[usec]   Mbytes/sec
            0         1000         0.23         0.00
      1048576           40       151.07      6941.00

# All processes entering MPI_Finalize
"""


def beside_c(folder, *arguments: str):
    return finish(
        start(
            [python(), ROOT / "jobs/benchmarks/beside_c.py", *arguments],
            folder,
            PYTHONPATH=str(ROOT),
        ),
        280,
    )


def test_the_output_of_osu_and_intel_benchmarks_is_read():
    figures = runpy.run_path(str(ROOT / "jobs/benchmarks/beside_c.py"))["figures"]
    assert figures(OSU, 1) == {1: 0.23, 1048576: 151.07}
    assert figures(INTEL, 2) == {0: 0.23, 1048576: 151.07}


@pytest.mark.parametrize(
    ("in_python", "row"),
    [
        (0.01068, "| 8 | 6.61 | 0.0107 | 618.91 "),
        (0.002, "| 8 | 6.61 | 0.00200 | 3305.00 "),
        (13.22, "| 8 | 6.61 | 13.22 | 0.50 "),
    ],
)
def test_a_small_bandwidth_keeps_three_digits(in_python, row):
    table = runpy.run_path(str(ROOT / "jobs/benchmarks/beside_c.py"))["_table"]
    found = {"latency": [{8: (0.2, 0.4)}], "bandwidth": [{8: (6.61, in_python)}]}
    assert row in table("MPI", found)


@pytest.mark.mpi
def test_messages_in_c_and_in_python_are_compared(tmp_path):
    if shutil.which("cc") is None or not (PREFIXES["openmpi"] / "bin" / "mpicc").exists():
        pytest.skip("no C compiler, or no Open MPI: bash jobs/setup.sh test installs it")
    done = beside_c(tmp_path, "--rounds", "1", "--sizes", "8,1K", "--time", ".2")
    assert done.code == 0, done.err
    assert "jobs/benchmarks/pingpong.c" in done.out
    rows = re.findall(r"^\| (\d+) \| (\S+) \| (\S+) \| (\S+) \(", done.out, re.MULTILINE)
    assert [int(row[0]) for row in rows] == [8, 1024, 8, 1024], "latency comes before bandwidth"
    for place, (_, theirs, ours, ratio) in enumerate(rows):
        longer = float(ours) / float(theirs) if place < 2 else float(theirs) / float(ours)
        assert float(ratio) == pytest.approx(longer, rel=0.05, abs=0.02)


def test_a_missing_benchmark_is_named(tmp_path):
    done = beside_c(tmp_path, "--osu", str(tmp_path))
    assert done.code == 2 and "osu_latency does not exist" in done.err
