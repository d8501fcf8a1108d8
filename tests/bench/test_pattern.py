"""`healmpi pattern` records who sends how much to whom, and replays it over MPI without torch."""

from __future__ import annotations

import csv
import re
from collections import Counter
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.launch import healmpi, healmpi_mpi, sets, without

from healmpi.algorithms.averages.mean import Mean
from healmpi.bench import pattern
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.messages import Message
from healmpi.settings import UsageError

SMALL = sets("data.dataset=synthetic", "data.samples=200", "model.name=mlp", "run.cycles=6")
FAULTS = sets(
    "elevator.hub_count=3", "run.warmup_cycles=1",
    'faults.plan=[{cycle=3, hubs="all", point="in_reduction"}, {kind="loss", cycle=5, fraction=0.1}]',
)  # fmt: skip
HEAD = f"{pattern.FIRST_LINE}4\n{pattern.COLUMNS}\n"


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    """Return a folder with a run in which hubs crash while they average, and its pattern."""
    made = tmp_path_factory.mktemp("pattern")
    assert healmpi("run", *SMALL, *FAULTS, "-o", "a.h5", cwd=made).code == 0
    done = healmpi("pattern", "record", "a.h5", "-o", "a.csv", cwd=made)
    assert done.code == 0 and done.out.startswith("wrote a.csv: "), done
    return made


def table(path: Path) -> list[dict[str, str]]:
    return list(csv.DictReader(path.read_text().splitlines()[1:]))


def test_the_pattern_has_the_messages_and_groups_that_the_results_count(folder):
    rows = table(folder / "a.csv")
    with h5py.File(folder / "a.h5") as file:
        cycles, kinds = file["cycles/cycle"][:].tolist(), file["cycles/kind"].asstr()[:].tolist()
        sent, size = file["cycles/messages_out"][:], file["cycles/bytes_out"][:]
        addressed = file["cycles/messages_in"][:] + file["cycles/messages_dropped"][:]
    out, into, found = np.zeros_like(sent), np.zeros_like(sent), np.zeros_like(size)
    for row in rows:
        members = [int(one) for one in row["members"].split()]
        if row["kind"] == pattern.ABANDONED:
            continue
        cycle, kind, count = cycles.index(int(row["cycle"])), kinds.index(row["kind"]), len(members)
        out[cycle, members or int(row["source"]), kind] += count - 1 if members else 1
        into[cycle, members or int(row["target"]), kind] += count - 1 if members else 1
        moved = 2 * int(row["bytes"]) * (count - 1) // count if members else int(row["bytes"])
        found[cycle, members or int(row["source"]), kind] += moved
    assert np.array_equal(out, sent) and np.array_equal(into, addressed)
    assert np.array_equal(found, size)
    assert "3" in {row["cycle"] for row in rows if row["kind"] == pattern.ABANDONED}


@pytest.mark.mpi
def test_several_ranks_record_the_same_file(folder):
    done = healmpi_mpi("mpich", 3, "pattern", "record", "a.h5", "-o", "b.csv", cwd=folder)
    assert done.code == 0, done
    assert (folder / "b.csv").read_text() == (folder / "a.csv").read_text()


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 4), ("mpich", 2)])
def test_a_replay_needs_no_torch_and_reports_what_crosses_ranks(folder, tmp_path, flavour, ranks):
    words = ["pattern", folder / "a.csv", "--repeat", "1", "--timeout", "280"]
    done = healmpi_mpi(flavour, ranks, *words, cwd=tmp_path, **without(tmp_path, "torch"))
    assert done.code == 0 and "\nVALID\nFOM replay_s " in done.out, done
    rows, each = table(folder / "a.csv"), 8 // ranks
    shown = {
        kind: tuple(map(int, numbers))
        for kind, *numbers in re.findall(r"^(\w+) +(\d+) +(\d+) +(\d+)$", done.out, re.MULTILINE)
    }
    assert {kind: one[0] for kind, one in shown.items()} == Counter(row["kind"] for row in rows)
    crossing = [
        int(row["bytes"])
        for row in rows
        if row["kind"] == "model" and int(row["source"]) // each != int(row["target"]) // each
    ]
    assert crossing and shown["model"][1:] == (len(crossing), sum(crossing))


class BadNetwork(LocalTransport):
    """Hands rank 0 these messages, as if another rank had sent them."""

    def __init__(self, *messages: Message):
        super().__init__(0, Mean())
        self._inbox[0] += messages


def test_a_message_that_is_lost_altered_or_repeated_is_noticed():
    player = pattern.Player(2, [pattern.Row(1, 0, "model", 1, 0, 32 + 12)], 0, 2)
    right = Message(0, 1, 0, 1, 0, np.array([0, 1, 2], np.float32), 0)
    altered = right._replace(payload=np.array([0, 1, 3], np.float32))
    cases = [(right,), (), (altered,), (right, right)]
    assert [player.play(BadNetwork(*one), True)[1] for one in cases] == [0, 1, 1, 1]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a,b\n1,2\n", "expected a file from `healmpi pattern record"),
        (HEAD + "1,0,model,0,1\n", "line 3: the row = '1,0,model,0,1'"),
        (HEAD + "1,0,model,0,4,32,,\n", "line 3: target = '4' .* from 0 to 3"),
        (HEAD + "1,0,model,0,1,34,,\n", "bytes = 34 .* multiple of 4"),
        (HEAD + "1,0,a b,0,1,32,,\n", "kind = 'a b'"),
        (HEAD + "1,5,model,0,1,32,,\n1,4,model,0,1,32,,\n", "line 4: tick = '4' .* from 5"),
        (HEAD + "1,0,group_reduction,,,8,0,2 1\n", "members = '2 1' .* ascending"),
        (
            HEAD + "1,0,group_reduction,,,8,0,1 2\n1,1,group_reduction,,,8,0,1 2\n",
            "still averaging",
        ),
        (HEAD + "1,0,group_reduction,,,8,0,1 2\n1,2,group_reduction,,,8,0,1 3\n", "a new number"),
        (HEAD + "1,0,group_reduction,,,8,0,1 2\n1,2,group_reduction,,,4,1,1 3\n", "in all groups"),
    ],
)
def test_a_row_that_cannot_be_replayed_is_named(tmp_path, text, reason):
    (tmp_path / "a.csv").write_text(text)
    with pytest.raises(UsageError, match=reason):
        list(pattern.read(tmp_path / "a.csv")[1])


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("a.csv", "ranks = 1 is not allowed: at least 2"),
        ("absent.csv", "there is no such file"),
        ("a.csv --repeat 0", "--repeat = 0"),
        ("record a.h5", "`record` needs a file"),
        ("record a.h5 -o a.csv", "exists already"),
        ("record a.h5 -o a.h5 --force", "another file than the results"),
        ("record a.csv -o new.csv", "OUT.h5 = 'a.csv'"),
    ],
)
def test_wrong_usage_is_named(folder, words, reason):
    done = healmpi("pattern", *words.split(), cwd=folder)
    assert (done.code, done.out) == (2, "") and reason in done.err, done


def test_only_a_run_in_lockstep_is_recorded(tmp_path):
    job = sets("run.algorithm=elevator", "run.cycles=2", "clock.kind=virtual")
    assert healmpi("run", *job, "-o", "a.h5", cwd=tmp_path).code == 0
    done = healmpi("pattern", "record", "a.h5", "-o", "a.csv", cwd=tmp_path)
    assert done.code == 2 and "clock.kind = 'simulated'" in done.err, done


def test_packed_groups_have_their_packed_size_and_a_mix_of_sizes_is_refused(tmp_path):
    packed = *SMALL, *sets("run.algorithm=allreduce", "run.nodes=4", "rule.codec=bf16")
    for name, initial in (("a", "common"), ("b", "independent")):
        words = "run", *packed, *sets(f"model.initial={initial}"), "-o", f"{name}.h5"
        assert healmpi(*words, cwd=tmp_path).code == 0
    assert healmpi("pattern", "record", "a.h5", "-o", "a.csv", cwd=tmp_path).code == 0
    with h5py.File(tmp_path / "a.h5") as file:
        kind = file["cycles/kind"].asstr()[:].tolist().index(pattern.AVERAGED)
        counted = file["cycles/bytes_out"][-1, 0, kind]
    sizes = {int(row["bytes"]) for row in table(tmp_path / "a.csv") if row["members"]}
    assert sizes == {counted / (2 * 3 / 4)}
    done = healmpi("pattern", "record", "b.h5", "-o", "b.csv", cwd=tmp_path)
    assert done.code == 2 and "some groups of b.h5 were packed and some not" in done.err, done
