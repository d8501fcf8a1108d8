"""Memory and files grow no faster than the job: checkpoints, queued models and large groups."""

import gc
import json
import weakref

import h5py
import numpy as np
import pytest
from support.results.compare import assert_same, tables
from support.runs.simulate import execute, in_pieces, simulate, until

from healmpi import state
from healmpi.algorithms.records import GroupRecord
from healmpi.clocks.simulated.host import SimulatedHost
from healmpi.config.configuration import Config
from healmpi.engine import audit
from healmpi.engine.checkpoints import state_file
from healmpi.engine.stop_conditions import Limits
from healmpi.job.ranks import Ranks
from healmpi.results import info, joining, merge
from healmpi.results.reader import open_results
from healmpi.runs import memory_need, run_one
from healmpi.runs.options import Options
from healmpi.runs.preparation import prepare

TINY = ["data.dataset=synthetic", "data.test_samples=20", "model.name=logistic"]


@pytest.fixture
def no_collections():
    gc.disable()
    yield
    gc.enable()


def test_the_models_of_a_state_are_freed_without_a_garbage_collection(tmp_path, no_collections):
    model = np.ones(5, np.float32)
    state_file.write(tmp_path / "state", {"nodes": [model]})
    read = state_file.read(tmp_path / "state")["nodes"][0]
    assert read.tolist() == [1.0] * 5
    references = weakref.ref(model), weakref.ref(read)
    del model, read
    assert [reference() for reference in references] == [None, None]


def test_a_long_list_of_ids_is_stored_once_however_many_nodes_hold_it():
    members = tuple(range(1000))
    as_set = frozenset(members)
    nodes = [[members, as_set, [node]] for node in range(100)]
    tree, _ = state.encode([*nodes, nodes[7][2]])
    assert len(json.dumps(tree)) < 2 * len(json.dumps(members)) + 100 * 60
    *read, last = state.decode(tree, take=None)
    assert read == nodes
    assert read[0][0] is read[99][0] and last is read[7][2]


# Queued models.

UPLINKS = "latency_ms = [[1.0]]\nup_mbit = [1.0]"
DOWNLINKS = "latency_ms = [[1.0]]\ndown_mbit = [1.0]"


def overloaded(folder, links: str, cycles: int) -> list[str]:
    """Four nodes send a model to one other in each second, and a link needs four seconds for it."""
    (folder / "slow.toml").write_text(f'regions = ["a"]\n{links}')
    clock = ["clock.kind=simulated", "clock.period_s=1", f"network.profile={folder / 'slow.toml'}"]
    run = ["run.algorithm=gossip", "run.nodes=4", f"run.cycles={cycles}", "network.model_mb=0.5"]
    return [*TINY, *clock, *run, "data.samples=40", "learner.local_steps=1"]


@pytest.mark.parametrize("links", [UPLINKS, DOWNLINKS])
def test_models_that_cannot_arrive_are_not_held_and_the_results_stay(links, tmp_path, monkeypatch):
    held = []
    prepare_cycle = SimulatedHost._prepare_cycle

    def counting(host):
        waiting = [message for heap in host._queue.state() for _, message in heap]
        held.append(sum(type(message.payload) is np.ndarray for message in waiting))
        return prepare_cycle(host)

    monkeypatch.setattr(SimulatedHost, "_prepare_cycle", counting)
    options = overloaded(tmp_path, links, 24)
    dropping = tables(execute(options, tmp_path / "dropping.h5"))
    # Each link carries the models of 6 cycles until the end. Without dropping, those of 18 wait.
    assert max(held) <= 4 * 6
    monkeypatch.setattr(SimulatedHost, "drop_late_models", lambda host: None)
    assert_same(dropping, tables(execute(options, tmp_path / "keeping.h5")), links)
    assert max(held) >= 4 * 15


@pytest.mark.parametrize("cycles", [12, 30])
def test_a_stopped_run_starts_again_only_if_it_needs_a_dropped_model(cycles, tmp_path, capsys):
    until(overloaded(tmp_path, UPLINKS, 12), tmp_path / "stopped.h5", 10)
    options = overloaded(tmp_path, UPLINKS, cycles)
    resumed = until(options, tmp_path / "stopped.h5", None)
    assert ("the run starts again" in " ".join(capsys.readouterr().err.split())) == (cycles > 12)
    assert_same(tables(resumed), tables(execute(options, tmp_path / "whole.h5")), "resumed")


@pytest.mark.parametrize("links", [UPLINKS, DOWNLINKS])
def test_the_estimate_counts_the_models_that_wait_for_links(links, tmp_path):
    config = Config.load(None, overloaded(tmp_path, links, 80)).resolve()
    model_bytes = 4 * 1000
    # Of the 80 models of a node, 20 pass. The last of these is sent when 5 have passed.
    for keeps_state, models in ((True, 60), (False, 15)):
        queued = memory_need.queued_bytes(config, 1000, 1, keeps_state)
        assert queued == pytest.approx(4 * models * model_bytes, rel=0.01)


# Large groups.

ALLREDUCE = [*TINY, "run.algorithm=allreduce", "run.nodes=8", "run.cycles=3", "data.samples=80"]


def test_the_members_of_a_group_share_its_list_and_its_audit(monkeypatch):
    checked = []
    objections = GroupRecord.objections

    def counting(record, node, *more):
        checked.append(node)
        return objections(record, node, *more)

    monkeypatch.setattr(GroupRecord, "objections", counting)
    run = simulate(*ALLREDUCE)
    assert len(run.groups) == 3 * 8 and len({id(row.members) for row in run.groups}) == 1
    assert checked == [0, 0, 0]
    records = {node: run.nodes[node].rule.record for node in range(8)}
    records[5] = records[5]._replace(result=records[5].result + 1)
    (complaint,) = audit.recompute(3, records, run.config.chosen.average)
    assert complaint.startswith("cycle 3, node 5: average of group")


def test_a_long_list_of_members_is_stored_once(tmp_path, monkeypatch):
    options = [*ALLREDUCE, "faults.plan=[{kind='crash', cycle=3, nodes=[6, 7]}]"]
    with h5py.File(execute(options, tmp_path / "short.h5")) as file:
        assert "long_lists" not in file["groups"]
        expected = [row[row >= 0].tolist() for row in file["groups/members"][:]]
    assert expected == [[*range(8)]] * 16 + [[*range(6)]] * 6
    monkeypatch.setattr(joining, "LONGEST_SHORT_LIST", 6)
    path = in_pieces(options, tmp_path, [1])
    assert info.conclusion(path)[0] == []
    with h5py.File(path) as file:
        assert file["groups/long_lists"][:].tolist() == [[*range(8)]]
        assert file["groups/long_list"][:].tolist() == [0] * 16 + [-1] * 6
        assert file["groups/members"][:].tolist() == [[-1] * 6] * 16 + expected[16:]


# Small runs.


@pytest.mark.parametrize(
    "more",
    [
        ["run.algorithm=heal", "faults.plan=[{kind='crash', cycle=2, nodes=[1]}]"],
        ["run.algorithm=gossip", "clock.kind=simulated", "results.flush_every=1"],
        ["run.algorithm=fedavg", "results.save_models=true", "data.features=3000"],
    ],
)
def test_a_merge_from_memory_writes_what_the_part_on_disk_gives(more, tmp_path):
    for seed in (1, 2):  # the second run fills the same blank file
        out = tmp_path / f"{seed}.h5"
        options = [
            *TINY,
            *more,
            "run.nodes=8",
            "run.cycles=3",
            "data.samples=80",
            f"run.seed={seed}",
        ]
        prepared = prepare(Config.load(None, options).resolve(), Ranks())
        keeping = Options(limits=Limits(keep=True))
        run_one.execute(prepared, Ranks(), out, lambda progress: None, keeping)
        digests = [root_digest(out), root_digest(merge.merge(out, remove_parts=True, force=True))]
        assert digests[0] == digests[1]


def root_digest(path) -> bytes:
    """It covers all names, attributes and values, and is checked against them on opening."""
    with open_results(path) as file:
        return file.attrs["root_sha256"]
