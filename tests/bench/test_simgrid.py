"""`healmpi pattern simgrid` writes a trace that SimGrid replays in the time that links allow."""

from __future__ import annotations

import re
import shutil
from collections import Counter
from pathlib import Path

import pytest
from simgrid_cycles import built_cycle, settled_cycle
from support.launch import healmpi, shell

from healmpi.bench import pattern, pattern_export, simgrid
from healmpi.messages import PACKET_IDS
from healmpi.settings import UsageError

needs_simgrid = pytest.mark.skipif(not shutil.which("smpirun"), reason="SimGrid is not installed")

# The example platform for Ethernet, and the time of 12.5 MB on one of its links.
TRIP_S, SIZE, SIZE_S = 20e-6, 12_500_000, 0.01


def write(folder: Path, nodes: int, *rows: str) -> Path:
    path = folder / "a.csv"
    path.write_text("\n".join([f"{pattern.FIRST_LINE}{nodes}", pattern.COLUMNS, *rows, ""]))
    return path


def export(path: Path, ranks=None, training_s=0.0, message_s=0.0, collective=False) -> str:
    out = path.parent / "a trace"
    return pattern_export.export(path, out, ranks, training_s, message_s, collective, True)


def replayed_s(printed: str, folder: Path, platform: str = "ethernet.xml") -> float:
    """Run the command that the export has printed."""
    done = shell(printed.splitlines()[-1].replace("ethernet.xml", platform), folder)
    found = re.search(r"Simulation time (\S+)", done.err)
    assert done.code == 0 and found, done
    return float(found[1])


def group(kind: str, members: int, size: int = SIZE) -> str:
    return f"1,0,{kind},,,{size},0,{' '.join(map(str, range(members)))}"


MODEL = f"1,0,model,0,1,{SIZE},,"
TO_SERVER = [f"1,0,model,{node},0,{SIZE},," for node in range(1, 128)]

# Few ranks close a tick in the trip of its messages. 128 ranks need 7 trips after the message and
# its acknowledgement. The tick in which the last message arrives is closed, too.
BY_HAND = {
    "one message": (2, [MODEL], {}, SIZE_S + 2 * TRIP_S),
    "both directions": (2, [MODEL, f"1,0,model,1,0,{SIZE},,"], {}, SIZE_S + 2 * TRIP_S),
    "one link twice": (2, [MODEL, MODEL], {}, 2 * SIZE_S + 2 * TRIP_S),
    "within a rank": (4, [MODEL], {"ranks": 2}, 2 * TRIP_S),
    "idle ticks are skipped": (2, [MODEL, f"1,9,model,1,0,{SIZE},,"], {}, 2 * SIZE_S + 4 * TRIP_S),
    "training from cycle 1 on": (
        6,
        ["0,0,ping,0,1,32,,", "1,1,ping,0,1,32,,", "2,2,ping,0,1,32,,"],
        {"ranks": 2, "training_s": 0.5},
        2 * 3 * 0.5 + 4 * TRIP_S,
    ),
    "cost of a message": (2, [MODEL], {"message_s": 0.1}, 0.2 + SIZE_S + 2 * TRIP_S),
    "consensus": (128, TO_SERVER, {}, 127 * SIZE_S + (2 + 7 + 7) * TRIP_S),
    "group": (4, [group(pattern.AVERAGED, 4)], {}, 2 * 3 / 4 * SIZE_S + 3 * TRIP_S),
    "two members on a rank": (
        4,
        [group(pattern.AVERAGED, 4)],
        {"ranks": 2},
        (1 + 1 / 2) * SIZE_S + 3 * TRIP_S,
    ),
    "abandoned group": (4, [group(pattern.ABANDONED, 4)], {}, 3 / 4 * SIZE_S + 2 * TRIP_S),
    "three notices are sent, and each is received": (
        4,
        [group(pattern.ABANDONED, 4)],
        {"message_s": 0.1},
        (3 + 1) * 0.1 + 3 / 4 * SIZE_S + 2 * TRIP_S,
    ),
    "collective": (
        4,
        [group(pattern.AVERAGED, 4)],
        {"collective": True, "message_s": 0.1},
        2 * 3 / 4 * SIZE_S + (3 + 4) * TRIP_S,
    ),
}


@needs_simgrid
@pytest.mark.parametrize("case", BY_HAND)
def test_the_simulated_time_follows_from_latency_and_bandwidth(tmp_path, case):
    nodes, rows, options, expected_s = BY_HAND[case]
    printed = export(write(tmp_path, nodes, *rows), **options)
    assert replayed_s(printed, tmp_path) == pytest.approx(expected_s, abs=TRIP_S / 4)


@needs_simgrid
def test_the_command_writes_a_trace_that_runs_on_the_fat_tree(tmp_path):
    write(tmp_path, 2, MODEL)
    words = "pattern simgrid a.csv --ranks 2 --training 0.25 --message-cost 0.001 -o trace"
    done = healmpi(*words.split(), cwd=tmp_path)
    assert done.code == 0 and done.out.startswith("wrote trace: 2 ranks, 1 message "), done
    expected_s = 0.25 + 2 * 0.001 + SIZE_S / 10 + 2 * 1e-6
    assert replayed_s(done.out, tmp_path, "fat-tree.xml") == pytest.approx(expected_s, abs=1e-6)


def test_the_trace_closes_ticks_as_the_transport_does():
    # Importing the module would start MPI.
    steps = Path(simgrid.__file__).parents[1] / "transport/mpi/steps.py"
    assert f"\nMOST_COUNTING = {simgrid.MOST_REPORTING}\n" in steps.read_text()


def test_an_adapted_platform_is_kept(tmp_path):
    path = write(tmp_path, 2, MODEL)
    export(path)
    (tmp_path / "a trace/ethernet.xml").write_text("mine")
    export(path)
    assert (tmp_path / "a trace/ethernet.xml").read_text() == "mine"


def test_a_trace_that_is_too_long_is_refused(tmp_path):
    with pytest.raises(UsageError, match=r"it has 33546240; .* --collective"):
        export(write(tmp_path, 4096, group(pattern.AVERAGED, 4096)))
    assert not (tmp_path / "a trace").exists()


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("simgrid a.csv", "`simgrid` needs a folder"),
        ("simgrid -o new", "or simgrid FILE.csv"),
        ("simgrid absent.csv -o new", "there is no such file"),
        ("simgrid empty.csv -o new", "at least one message"),
        ("simgrid wrong.csv -o new", "line 4: target"),
        ("simgrid a.csv -o new --ranks 3", "at most one per node (2)"),
        ("simgrid a.csv -o new --ranks 0", "--ranks = 0"),
        ("simgrid a.csv -o new --training nan", "--training = nan"),
        ("simgrid a.csv -o new --message-cost -1", "--message-cost = -1"),
        ("simgrid a.csv -o .", "exists already"),
        ("simgrid a.csv -o a.csv --force", "a folder that can be written"),
        ("a.csv --ranks 2", "only `healmpi pattern simgrid`"),
    ],
)
def test_wrong_usage_of_the_export_is_named(tmp_path, words, reason):
    write(tmp_path, 2).rename(tmp_path / "empty.csv")
    write(tmp_path, 2, MODEL, "1,0,model,0,2,32,,").rename(tmp_path / "wrong.csv")
    write(tmp_path, 2, MODEL)
    done = healmpi("pattern", *words.split(), cwd=tmp_path)
    assert (done.code, done.out) == (2, "") and reason in done.err, done
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("nodes", [8, PACKET_IDS + 1])
def test_the_built_cycle_of_the_all_reduce_has_the_messages_of_a_run(nodes):
    def messages(rows: list[pattern.Row]) -> Counter:
        return Counter((row.kind, row.bytes) for row in rows if not row.members)

    recorded = settled_cycle("allreduce", nodes, warmup=0)
    assert messages(built_cycle("allreduce", nodes)) == messages(recorded)
