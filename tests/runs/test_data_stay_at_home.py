"""Two hospitals train over MPI, each on a host with a disk of its own. strace watches them."""

import json
import re
import shutil

import h5py
import numpy as np
import pytest
from support.datasets import hospitals
from support.launch import ROOT, finish, sets, start
from support.results.compare import tables
from support.runs.simulate import execute
from testbed.hosts import Hosts

pytestmark = [pytest.mark.hosts, pytest.mark.mpi]

OWNERS = {"h1": "Ulm", "h2": "Bonn"}

PLANTED = {"Ulm": 57.318274, "Bonn": 58.746193}
"""Ages that occur in both parts of the file of each hospital."""

OPTIONS = [
    *("data.folder=hospitals", "run.cycles=3", "run.algorithm=allreduce"),
    "results.save_models=true",
    *("clock.kind=virtual", "network.profile=peers", "learner.kind=serial"),
]

SENDS = "write", "writev", "sendto", "sendmsg", "sendmmsg", "pwrite64", "process_vm_writev"


def traced(path):
    """The files that a traced rank has named, and all bytes that it has written or sent."""
    named, written = set(), bytearray()
    for call, arguments in re.findall(r"^\d+ +(\w+)\((.*)", path.read_text(), re.MULTILINE):
        texts = [bytes.fromhex(one.replace("\\x", "")) for one in re.findall(r'"(.*?)"', arguments)]
        if call in SENDS:
            written += b"".join(texts)
        else:
            named.update(texts)
    return named, bytes(written)


def test_neither_host_opens_the_file_of_the_other_or_sends_a_sample(tmp_path, monkeypatch):
    if shutil.which("strace") is None:
        pytest.skip("no strace")
    disks, place, everything = (tmp_path / name for name in ("disks", "disk", "all"))
    place.mkdir()
    for host, owner in OWNERS.items():
        lines = hospitals.table(owner).splitlines(keepends=True)
        lines[2::2] = [f"{PLANTED[owner]},{line.partition(',')[2]}" for line in lines[2::2]]
        for folder in (disks / host, everything):
            (hospitals.write(folder / "hospitals") / f"{owner}.csv").write_text("".join(lines))
    calls = f"trace=%file,{','.join(SENDS)}"
    strace = ["strace", "-f", "--seccomp-bpf", "-xx", "-s", "9999999", "-e", calls, "-o", "trace"]
    with Hosts(2) as hosts:
        *launcher, python = hosts.mpirun("openmpi", 2)
        rank = [*hosts.with_own_disk(disks, place), "env", f"PYTHONPATH={ROOT}", *strace, python]
        run = ["-m", "mpi4py", "-m", "healmpi", "run", *sets("data.local=true", *OPTIONS)]
        done = finish(start([*launcher, *rank, *run, "-o", "x.h5"], tmp_path), 280)
    assert done.code == 0 and "rank 0 reads Ulm; rank 1 reads Bonn" in done.err, done.err

    results = disks / "h1" / "x.h5"
    monkeypatch.chdir(everything)
    shared = tables(execute(["data.partition=natural", *OPTIONS], tmp_path / "shared.h5"))
    found = tables(results)
    assert found["models/parameters"].tobytes() == shared["models/parameters"].tobytes()
    with h5py.File(results) as file:
        facts = json.loads(file["provenance"].attrs["network_facts"])["facts"]
        stored = repr(dict(file["provenance"].attrs)).encode() + results.read_bytes()
    stored += b"".join(one.tobytes() for one in found.values())  # the file compresses them
    mean, std = (np.float32(facts[name][0]) for name in ("mean", "std"))

    for host, owner in OWNERS.items():
        named, written = traced(disks / host / "trace")
        # The other file could be opened: it is in `disks`.
        assert {name for name in named if name.endswith(b".csv") and b"hospitals" in name} == {
            f"hospitals/{owner}.csv".encode()
        }
        assert b"healmpi.datasets.ranks" in written, "the trace shows what MPI sends"
        age = PLANTED[owner]
        numbers = np.float32(age), np.float64(age), (np.float32(age) - mean) / std
        forms = [
            str(age).encode(),
            np.array(age, ">f8").tobytes(),
            *(one.tobytes() for one in numbers),
        ]
        assert [form for form in forms if form in written or form in stored] == []
