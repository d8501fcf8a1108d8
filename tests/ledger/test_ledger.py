"""A ledger changes no model, proves false hubs and only those, and shows any damage to its files."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import random
import shutil
import sys
from pathlib import Path

import h5py
import numpy as np
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from hypothesis import given
from hypothesis import strategies as st
from support.clocks import realtime_runs
from support.launch import (
    ROOT,
    SUPPORT,
    finish,
    healmpi,
    run_many,
    sets,
    start,
    wait_until,
    without,
)
from support.ledger import ledger_runs
from support.ledger.ledger_runs import LEDGER, byzantine, complaints, figures, verified
from support.results.compare import tables
from support.runs.drawn import TINY
from support.runs.simulate import execute, in_pieces

from healmpi.cli.dispatch import main
from healmpi.config.configuration import Config
from healmpi.finished_runs.replay_run import replay
from healmpi.ledger import blocks, proofs, records
from healmpi.ledger.blocks import LEAF_FLOATS, Damaged
from healmpi.ledger.folder import LedgerFolder
from healmpi.ledger.members import Members
from healmpi.ledger.records import ANSWERED, AVERAGED, TRAINED, Record, Run
from healmpi.ledger.verify import verify
from healmpi.messages import MODEL
from healmpi.node import EnterGroup
from healmpi.runs.ledger_run import estimate_bytes

HEAL = [*TINY, "run.nodes=12", "elevator.hub_count=3", "run.warmup_cycles=6", "run.cycles=8"]

# With the published overlay, the hubs of that run are the nodes 0, 1 and 2.
FIRST_HUBS = [*HEAL, "topology.heals=false"]

# A model of three leaves.
WIDE = [*HEAL, "model.name=mlp", "model.hidden=[96, 96]"]


def attack(behaviour: str, who: str = 'hubs="one"') -> str:
    return f'faults.plan=[{{kind="byzantine", behaviour="{behaviour}", {who}, cycle=2, last_cycle=99}}]'


def ledger_of(out: Path) -> Path:
    return Path(f"{out}.ledger")


def same_models(one: Path, other: Path) -> bool:
    first, second = tables(one), tables(other)
    names = "models/sha256", "cycles/model_crc32", "overlay/views"
    return all(first[name].tobytes() == second[name].tobytes() for name in names)


def command(capsys, *words: object) -> tuple[int, str]:
    """Run healmpi in this process. Returns the exit code, and the output on one line."""
    capsys.readouterr()
    code = main([*map(str, words)])
    return code, " ".join("".join(capsys.readouterr()).split())


@pytest.fixture(scope="module")
def honest(tmp_path_factory):
    return execute([*WIDE, "run.cycles=3", *LEDGER], tmp_path_factory.mktemp("honest") / "a.h5")


@pytest.fixture(scope="module")
def poisoned(tmp_path_factory):
    options = [*WIDE, "run.cycles=4", *LEDGER, "ledger.check_rate=1.0", attack("poison")]
    return execute(options, tmp_path_factory.mktemp("poisoned") / "a.h5")


@contextlib.contextmanager
def changed(path: Path, data: bytes):
    before = path.read_bytes()
    path.write_bytes(data)
    try:
        yield
    finally:
        path.write_bytes(before)


# Names of models.


@pytest.mark.parametrize("size", [1, LEAF_FLOATS, LEAF_FLOATS + 1, 64 * LEAF_FLOATS, 70 * LEAF_FLOATS + 5])  # fmt: skip
def test_each_leaf_is_reached_from_the_root_and_changes_the_name(size):
    vector = np.random.default_rng(size).normal(size=size).astype(np.float32)
    tree = {cid: bytes(data) for cid, data in blocks.tree(vector)}
    name, count = blocks.name_of(vector), blocks.leaf_count(size)
    leaves = [blocks.leaf_of(tree.__getitem__, name, size, leaf) for leaf in range(count)]
    assert np.concatenate(leaves).tobytes() == vector.tobytes()
    for place in {0, size // 2, size - 1}:
        other = vector.copy()
        other.view(np.uint32)[place] ^= 1
        assert blocks.name_of(other) != name


def test_a_cid_is_stored_as_a_link_and_read_only_as_one():
    """The bytes follow https://ipld.io/specs/codecs/dag-cbor/spec/#links."""
    cid = blocks.cid_of(b"")
    head, fields = b"\xa1\x65roots\x81", {"roots": blocks.list_of(blocks.is_cid)}
    link, plain = b"\xd8\x2a\x58\x25\x00" + cid, b"\x58\x24" + cid
    assert blocks.encode({"roots": [cid]}) == head + link
    assert blocks.decode(head + link, fields, "a header") == {"roots": [cid]}
    with pytest.raises(Damaged):
        blocks.decode(head + plain, fields, "a header")


def test_a_leaf_has_the_cid_that_ipfs_gives_its_bytes():
    """The CID of no bytes is that of `ipfs add --raw-leaves --cid-version 1` for an empty file."""
    empty = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"
    assert blocks.text_of(blocks.cid_of(b"", blocks.RAW)) == empty


# Proofs, for records that are made here.

SIZE = 3 * LEAF_FLOATS - 7


class Round:
    """Clients 1 to 5 have trained, and hub 0 signs what the test wants."""

    def __init__(self, average: str = "mean", seed: int = 0, **described):
        self.keys = [records.key_of_seed(0, node) for node in range(6)]
        rule = {"name": average, "options": {}}
        usual = {
            "format": records.FORMAT, "title": "test", "keys": [*map(records.public_text, self.keys)], "seed": 0, "nonce": "",
            "floats": SIZE, "lockstep": True, "hubs_train": False, "largest_weight": 100, AVERAGED: rule, ANSWERED: rule,
        }  # fmt: skip
        self.run, self.models = Run(blocks.encode(usual | described)), {}
        self.vectors = list(np.random.default_rng(seed).normal(size=(5, SIZE)).astype(np.float32))
        self.sources = [
            self.sign(node, TRAINED, vector, weight=node)
            for node, vector in enumerate(self.vectors, 1)
        ]
        self.average = self.run.averages[AVERAGED](self.vectors, [1, 2, 3, 4, 5])

    def sign(self, node, step, vector, key=None, **fields) -> Record:
        name = blocks.name_of(vector)
        self.models[name] = vector
        usual = {
            "run": self.run.cid, "node": node, "incarnation": 0, "index": 0, "previous": None, "cycle": 1, "tick": 0, "step": step,
            "inputs": (), "model": name, "weight": 1, "group": None,
        }  # fmt: skip
        return Record.sign(self.keys[node if key is None else key], **usual | fields)

    def averaged(self, vector, sources=None, **fields) -> Record:
        inputs = tuple(one.as_input(one.weight) for one in sources or self.sources)
        usual = {"inputs": inputs, "weight": sum(one.weight for one in inputs)}
        return self.sign(0, AVERAGED, vector, **usual | fields)

    def check(self, record, sources=None):
        model = lambda node, cid: self.models[cid]  # noqa: E731
        return proofs.check(self.run, record, sources or self.sources, model)

    def accusation(self, claim, accused, leaf=None) -> bytes:
        """Return a CAR file with this claim and all blocks that could support it."""
        content = [(one.cid, one.data) for one in self.sources]
        content += [block for vector in self.models.values() for block in blocks.tree(vector)]
        return proofs._proof(claim, accused, leaf, content).data


@pytest.mark.smoke
@given(
    st.sampled_from(["mean", "median", "trimmed_mean", "multi_krum", "centred_clipping"]),
    st.integers(0, SIZE - 1),
    st.sampled_from(["last bit", np.nan, np.inf]),
)
def test_one_false_float_is_proven_and_the_right_average_is_not(average, place, value):
    made = Round(average, place)
    right, false = made.averaged(made.average), made.average.copy()
    false[place] = np.nextafter(false[place], np.inf) if value == "last bit" else value
    proof = made.check(made.averaged(false))
    assert proofs.verified(made.run, proof.data) == proof and proof.claim == proofs.FALSE_AVERAGE
    leaves = [cid for cid in proofs.content_of(proof.data) if cid.startswith(blocks.RAW)]
    assert len(leaves) == (6 if made.run.averages[AVERAGED].elementwise else 18)
    assert made.check(right) is None
    claims = [(proofs.FALSE_AVERAGE, leaf) for leaf in (None, 0, 1, 2, 3)]
    for claim, leaf in [*claims, (proofs.FALSE_INPUTS, None)]:
        with pytest.raises(Damaged, match="does not show"):
            proofs.verified(made.run, made.accusation(claim, [right], leaf))


def test_a_proof_needs_each_of_its_blocks_and_its_own_run():
    made = Round()
    proof = made.check(made.averaged(made.average + 1))
    content = proofs.content_of(proof.data)
    for missing in content:
        rest = [(cid, data) for cid, data in content.items() if cid != missing]
        with pytest.raises(Damaged):
            proofs.verified(made.run, b"".join(blocks.car(proof.cid, rest)))
    with pytest.raises(Damaged, match="not signed in this run"):
        proofs.verified(Round(nonce="another").run, proof.data)
    forged = made.averaged(made.average + 1, key=3)
    with pytest.raises(Damaged, match="not signed in this run"):
        proofs.verified(made.run, made.accusation(proofs.FALSE_AVERAGE, [forged], 0))


@pytest.mark.parametrize("how", ["twice", "old", "forged", "own", "weight", "sum", "model", "step"])
def test_inputs_that_the_protocol_does_not_allow_are_proven(how):
    made, fields = Round(), {}
    first, *rest = made.sources
    vector = made.vectors[0]
    first = {
        "twice": rest[0],
        "old": made.sign(1, TRAINED, vector, cycle=0),
        "forged": made.sign(1, TRAINED, vector, key=0),
        "own": made.sign(0, TRAINED, vector),
        "step": made.sign(1, ANSWERED, vector),
    }.get(how, first)
    inputs = [one.as_input(one.weight) for one in (first, *rest)]
    if how == "weight":
        fields = {"inputs": (inputs[0]._replace(weight=9), *inputs[1:]), "weight": 23}
    elif how == "model":
        fields = {"inputs": (inputs[0]._replace(model=inputs[1].model), *inputs[1:])}
    elif how == "sum":
        fields = {"weight": 99}
    proof = made.check(made.averaged(made.average, [first, *rest], **fields), [first, *rest])
    assert proofs.verified(made.run, proof.data).claim == proofs.FALSE_INPUTS


def test_two_records_prove_equivocation_only_if_they_exclude_each_other():
    made = Round()
    one, other = made.average, made.average + 1
    first = made.averaged(one)
    for second in (made.averaged(other, index=1, incarnation=1), made.averaged(one, cycle=2)):
        proof = proofs.of_equivocation(first, second)
        assert proofs.verified(made.run, proof.data).record == second
    allowed = [
        first,
        made.averaged(one, index=1, group=7),
        made.averaged(other, index=1, cycle=2),
        made.sign(0, ANSWERED, other, index=1),
        made.sign(1, AVERAGED, other),
    ]
    for second in allowed:
        with pytest.raises(Damaged, match="does not show"):
            proofs.verified(made.run, proofs.of_equivocation(first, second).data)


def test_a_ledger_selects_no_custom_code():
    with pytest.raises(Damaged, match="unknown average 'os:system'"):
        Round("os:system")


# Runs.


@pytest.mark.parametrize("number", range(8))
def test_random_runs_have_the_same_models_with_and_without_a_ledger(number, tmp_path):
    job = [*ledger_runs.job(number, attacked=False), "faults.churn_ids=reused"]  # as with a ledger
    if "run.algorithm=heal+" in job:
        job.append("rule.trains_ahead=false")  # a ledger rules out rounds that overlap
    kept = execute([*job, *LEDGER], tmp_path / "with.h5")
    assert same_models(kept, execute(job, tmp_path / "without.h5"))
    assert complaints(kept) == [] and not ledger_of(tmp_path / "without.h5").exists()


@pytest.mark.parametrize("number", range(100, 108))
def test_in_random_attacks_no_correct_node_is_proven_false(number, tmp_path):
    assert complaints(execute([*ledger_runs.job(number, True), *LEDGER], tmp_path / "a.h5")) == []


SIMULATED = ["clock.kind=virtual", "network.profile=aws", "clock.period_s=5.0", "run.cycles=12"]

CAUGHT = {
    "poison": [attack("poison")],
    "clients": [attack("poison_clients"), "run.algorithm=heal+"],
    "hubs": [attack("poison_hubs"), "rule.average=median"],
    "p2p": [attack("poison_hubs"), "rule.hub_exchange=p2p", "rule.fanout=2"],
    "equivocate": [attack("equivocate"), "topology.heals=false"],
    "heavy": [attack("heavy"), "rule.weighting=samples"],
    "simulated": [attack("poison"), *SIMULATED],
    "krum": [attack("poison"), "rule.average=multi_krum", "rule.tolerated=0"],
}


def caught(name: str) -> list[str]:
    return [*HEAL, *LEDGER, "ledger.check_rate=0.5", *CAUGHT[name]]


@pytest.fixture(scope="module")
def attacked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("attacked")
    return {name: execute(caught(name), folder / f"{name}.h5") for name in CAUGHT}


@pytest.mark.parametrize("name", CAUGHT)
def test_a_false_hub_is_proven_dropped_by_all_and_replaced(name, attacked):
    out = attacked[name]
    found, summary = verified(out), figures(out)
    assert complaints(out) == [] and found.false.keys() == byzantine(out) != set()
    assert summary["drops"] == 11 and summary["cycles_to_proof"] <= summary["cycles_to_drop"] <= 4
    (hub,) = found.false
    with h5py.File(out) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
        views = np.delete(file["overlay/views"][-1], hub, axis=0)
        assert hub not in views[:, :3] and np.delete(file["cycles/is_hub"][-1], hub).sum() >= 3
    claims = {claim for claim, _ in found.false[hub]}
    assert {"equivocate": proofs.EQUIVOCATION, "heavy": proofs.FALSE_INPUTS}.get(
        name, proofs.FALSE_AVERAGE
    ) in claims


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 4)])
def test_ranks_write_the_same_ledger_as_one_process(flavour, ranks, attacked, tmp_path):
    names = [*CAUGHT][ranks - 3 :: 2]
    run_many(flavour, ranks, [caught(name) for name in names], tmp_path)
    for place, name in enumerate(names):
        out = tmp_path / f"{place}.h5"
        assert same_models(out, attacked[name]) and complaints(out) == []
        assert verified(out).root == verified(attacked[name]).root


@pytest.mark.parametrize("name", ["poison", "simulated"])
def test_a_run_that_is_stopped_and_resumed_writes_the_same_ledger(name, attacked, tmp_path):
    out = in_pieces(caught(name), tmp_path, [2, 3, 5])
    assert same_models(out, attacked[name]) and verified(out).root == verified(attacked[name]).root


def test_without_checks_a_false_hub_stays_and_is_proven_afterwards(tmp_path):
    options = [*HEAL, attack("poison")]
    out = execute([*options, "ledger.kind=log"], tmp_path / "a.h5")
    assert same_models(out, execute(options, tmp_path / "b.h5")) and not figures(out)["checks"]
    assert verified(out).false.keys() == byzantine(out) and not verified(out).stored


def test_a_newcomer_learns_the_proof_and_does_not_inherit_it(tmp_path):
    options = [*HEAL, *LEDGER, "ledger.check_rate=1.0", "run.cycles=16"]
    (hub,) = byzantine(execute([*options, "run.cycles=2", attack("poison")], tmp_path / "a.h5"))
    churn = '{{kind="churn", cycle={}, nodes=[{}]}}'.format
    plan = f"{attack('poison')[:-1]}, {churn(5, (hub + 1) % 12)}, {churn(13, hub)}]"
    out = execute([*options, plan], tmp_path / "b.h5")
    assert figures(out)["drops"] == 12 and complaints(out) == []
    with h5py.File(out) as file:
        assert file["cycles/staleness"][-1, hub] == 0, "its successor gets global models again"


def test_a_withholding_hub_is_not_proven_false_but_clients_can_drop_it(tmp_path):
    options = [*HEAL, *LEDGER, attack("withhold"), "run.cycles=20"]
    out = execute(options, tmp_path / "a.h5")
    found, (hub,) = verified(out), byzantine(out)
    assert not found.false and [*+found.unanswered] == [hub] and "drops" not in figures(out)
    more = "ledger.unanswered_limit=1", "run.nodes=30", "data.samples=150"
    out = execute([*options, *more], tmp_path / "b.h5")
    found, (hub,) = verified(out), byzantine(out)
    # A client notices the silence when it sends its next model, which can go to the same hub.
    assert not found.false and 15 <= figures(out)["drops"] <= found.unanswered[hub] <= 2 * 27
    with h5py.File(out) as file:
        assert not file["cycles/is_hub"][-1, hub]


def test_a_hub_that_signs_one_vector_and_contributes_another_harms_nobody(tmp_path, monkeypatch):
    options, sign = [*HEAL, *LEDGER, "results.audit=off"], Members.sign
    fair = execute(options, tmp_path / "fair.h5")

    def cheat(self, node, tick, actions):
        sign(self, node, tick, actions)
        for place, one in enumerate(actions):
            if type(one) is EnterGroup and node == one.members[0]:
                actions[place] = one._replace(vector=one.vector + 1)

    monkeypatch.setattr(Members, "sign", cheat)
    out = execute(options, tmp_path / "a.h5")
    assert same_models(out, fair) and not verified(out).false


def signing(monkeypatch, cheat) -> None:
    """Let nodes sign other fields. cheat: returns the changes, given the fields of a record."""
    sign = Record.sign
    monkeypatch.setattr(Record, "sign", lambda key, **fields: sign(key, **fields | cheat(fields)))


@pytest.mark.parametrize("weight", [7, 2**31])
def test_a_client_that_signs_its_model_twice_cannot_have_its_hub_proven_false(
    weight, tmp_path, monkeypatch
):
    sign = Members.sign

    def twice(self, node, tick, actions):
        sign(self, node, tick, actions)
        for one in actions:
            if one[0] is MODEL:
                self._sign_trained(node, tick, one.cycle, one.payload, weight)

    monkeypatch.setattr(Members, "sign", twice)
    heavy = attack("heavy", "fraction=0.5"), "rule.weighting=samples"
    found = verified(execute([*HEAL, *LEDGER, "run.cycles=2", *heavy], tmp_path / "a.h5"))
    assert found.records == 2 * (2 * 9 + 2 * 3) and found.false.keys() <= byzantine(
        tmp_path / "a.h5"
    )


def test_a_member_of_a_group_counts_only_with_the_agreed_weight(tmp_path, monkeypatch):
    signing(
        monkeypatch,
        lambda one: {"weight": 10**9} if (one["node"], one["step"]) == (1, AVERAGED) else {},
    )
    out = execute(
        [*FIRST_HUBS, "ledger.kind=log", "results.audit=off", "run.cycles=2"], tmp_path / "a.h5"
    )
    answers = [
        one for one, _ in LedgerFolder(ledger_of(out)).log(0).records() if one.step == ANSWERED
    ]
    assert [[used.node for used in one.inputs] for one in answers] == [[0, 2], [0, 2]]


def test_a_newcomer_cannot_sign_as_the_node_that_it_has_replaced(tmp_path, monkeypatch):
    signing(monkeypatch, lambda one: {"incarnation": 0})
    churn = 'faults.plan=[{kind="churn", cycle=2, nodes=[3]}]'
    out = execute(
        [*TINY, *LEDGER, "run.algorithm=federated", "run.cycles=5", churn], tmp_path / "a.h5"
    )
    assert figures(out)["models_unproven"] == 3


def test_a_hub_whose_log_is_no_chain_is_proven_false(tmp_path, monkeypatch):
    signing(monkeypatch, lambda one: {"index": 0} if one["node"] == 0 else {})
    out = execute(
        [*FIRST_HUBS, *LEDGER, "ledger.check_rate=1.0", "run.cycles=3"], tmp_path / "a.h5"
    )
    found = verified(out)
    assert [*found.damaged] == [*found.false] == [0] and figures(out)["drops"] == 11


@pytest.mark.parametrize("algorithm", ["federated", "gaia"])
def test_a_proof_against_a_fixed_server_reaches_all_nodes(algorithm, tmp_path):
    options = f"run.algorithm={algorithm}", "run.nodes=20", "ledger.check_rate=0.1", "run.cycles=12"
    out = execute([*TINY, *LEDGER, *options, attack("poison_clients")], tmp_path / "a.h5")
    assert figures(out)["drops"] == 19 and complaints(out) == []


def test_a_model_without_a_record_is_rejected(tmp_path, monkeypatch):
    sign = Members.sign
    monkeypatch.setattr(Members, "sign", lambda self, node, *rest: node and sign(self, node, *rest))
    out = execute([*TINY, *LEDGER, "run.algorithm=federated", "run.cycles=2"], tmp_path / "a.h5")
    assert figures(out)["models_unproven"] == 2 * 7
    with h5py.File(out) as file:
        assert (file["cycles/staleness"][-1, 1:] == -1).all(), "no client has used an answer"


def test_with_an_outer_optimizer_only_the_averages_among_hubs_are_recomputed(tmp_path):
    out = execute([*HEAL, "run.algorithm=heal-diloco", "ledger.kind=log"], tmp_path / "a.h5")
    found = verified(out)
    assert found.unchecked == 3 * 8 and found.right > 0 and complaints(out) == []


REAL_TIME = [*HEAL, *LEDGER, "clock.kind=realtime", "clock.slack_ms=15", "clock.period_s=0.25", "run.warmup_cycles=4"]  # fmt: skip

PATIENT = [*REAL_TIME, "elevator.misses=1000", "elevator.counts_itself=true"]
"""Nodes keep neighbours that answer late. Otherwise a busy machine can empty all views for good."""


@pytest.mark.mpi
def test_on_the_wall_clock_the_models_are_those_of_a_replay_without_a_ledger(tmp_path):
    false = [*REAL_TIME, "run.algorithm=federated", "ledger.check_rate=1.0", "run.cycles=12"]
    run_many("openmpi", 2, [PATIENT, [*false, attack("poison", "nodes=[0]")]], tmp_path)
    assert complaints(tmp_path / "0.h5") == complaints(tmp_path / "1.h5") == []
    assert replay(tmp_path / "0.h5").good and verified(tmp_path / "0.h5").right
    assert [*verified(tmp_path / "1.h5").false] == [0] and figures(tmp_path / "1.h5")["drops"]


def test_the_ledger_stays_whole_if_a_rank_is_killed(tmp_path):
    kill = "faults.real=true", 'faults.plan=[{cycle=3, nodes=[0], point="after_send"}]'
    started = realtime_runs.on_loopback(
        ["run", *sets(*REAL_TIME, *kill), "-o", "a.h5"], 3, tmp_path
    )
    ended = [finish(one, 180) for one in started]
    assert sorted(one.code for one in ended) in ([-9, 0, 0], [-9, 3, 3]), ended
    assert complaints(tmp_path / "a.h5") == []


def test_a_dead_rank_that_is_started_again_continues_its_logs(tmp_path, request):
    run = ["run", *sets(*PATIENT, "run.warmup_cycles=0", "run.cycles=24"), "-o", "a.h5"]
    started = realtime_runs.on_loopback(run, 3, tmp_path)
    request.addfinalizer(lambda: [finish(one, 0) for one in started if one.returncode is None])
    log = ledger_of(tmp_path / "a.h5") / "node-00005.models"
    wait_until(lambda: log.exists() and log.stat().st_size, 120, "node 5 has published a model")
    victim = next(one for one in started if "rank 1 of 3" in one.stderr.readline())
    victim.kill()
    finish(victim, 120)
    (tmp_path / "a.h5.stop").touch()
    assert [finish(one, 120).code for one in started if one is not victim] == [75, 75]
    (tmp_path / "a.h5.stop").unlink()
    ended = [finish(one, 120) for one in realtime_runs.on_loopback([*run, "--resume"], 3, tmp_path)]
    assert {one.code for one in ended} in ({0}, {3}), ended
    records = LedgerFolder(ledger_of(tmp_path / "a.h5")).log(5).records()
    assert {one.incarnation for one, _ in records} <= {0, 1} and not verified(
        tmp_path / "a.h5"
    ).false
    assert verified(tmp_path / "a.h5").is_whole


# Damage.


def sections_of(path: Path, header: bytes) -> list[bytes]:
    with path.open("rb") as file:
        file.seek(len(header))
        return [blocks.section(*one[:2]) for one in blocks.sections(file)]


@given(st.integers(0, 11), st.data())
def test_a_missing_replayed_reordered_or_changed_record_is_found(honest, node, data):
    folder = LedgerFolder(ledger_of(honest))
    log, foreign = folder.log(node), folder.log((node + 1) % 12)
    parts = sections_of(log.path, log.header)
    one, other = data.draw(st.permutations(range(len(parts))))[:2]
    how = data.draw(st.sampled_from(["missing", "replayed", "reordered", "foreign", "changed", "signed again"]))  # fmt: skip
    if how == "missing":
        del parts[one]
    elif how == "replayed":
        parts.insert(other, parts[one])
    elif how == "reordered":
        parts[one], parts[other] = parts[other], parts[one]
    elif how == "foreign":
        parts[one] = sections_of(foreign.path, foreign.header)[0]
    else:
        # The CID fits the new content. The signature is by another node, or by the node itself.
        record = [record for record, _ in log.records()][one]
        fields = {name: getattr(record, name) for name in records._RECORD if name != "signature"}
        key = records.key_of_seed(1, node if how == "signed again" else 12)
        record = Record.sign(key, **fields | {"tick": record.tick + 1})
        parts[one] = blocks.section(record.cid, record.data)
    with changed(log.path, b"".join([log.header, *parts])):
        assert [*verified(honest).damaged] == [node]


@given(st.integers(0, 11), st.data())
def test_a_missing_replayed_reordered_or_changed_leaf_is_found(honest, node, data):
    log = LedgerFolder(ledger_of(honest)).log(node)
    content, step = log.models_path.read_bytes(), 4 * LEAF_FLOATS
    starts = [
        model + blocks.CID_BYTES + leaf * step
        for model in range(0, len(content), log.model_bytes)
        for leaf in (0, 1)
    ]
    one, other = (slice(at, at + step) for at in data.draw(st.permutations(starts))[:2])
    new, how = bytearray(content), data.draw(st.sampled_from(["missing", "replayed", "reordered", "changed"]))  # fmt: skip
    if how == "changed":
        new[one.start + data.draw(st.integers(0, step - 1))] ^= 1 << data.draw(st.integers(0, 7))
    else:
        new[one] = b"" if how == "missing" else content[other]
    if how == "reordered":
        new[other] = content[one]
    if new != content:  # a hub's answer can have the same leaf as its average
        with changed(log.models_path, new):
            found = verified(honest)
            assert [*found.damaged] == [node] and not found.false


def test_random_damage_to_any_file_is_found(poisoned):
    assert ledger_runs.is_whole(ledger_of(poisoned))
    assert ledger_runs.unnoticed_damage(poisoned, random.Random(1), 40) == []


def test_a_run_that_has_not_ended_has_no_root_and_may_end_in_half_a_record(
    honest, tmp_path, capsys
):
    copy = shutil.copytree(ledger_of(honest), tmp_path / "x")
    (copy / "root.cbor").unlink()
    with (copy / "node-00003.car").open("ab") as file:
        file.write(blocks.section(blocks.cid_of(b"x" * 300), b"x" * 300)[:99])
    code, text = command(capsys, "ledger", "verify", copy)
    assert code == 3 and "root: none, so missing last records" in text
    assert "12 of 12 are whole" in text and text.endswith("UNFINISHED")
    root = blocks.text_of(verified(honest).root)
    code, text = command(capsys, "ledger", "verify", copy, "--root", root)
    assert code == 3 and f"the root is not {root}" in text
    (copy / "node-00004.car").write_bytes(LedgerFolder(copy).log(4).header)
    assert [*verify(LedgerFolder(copy)).damaged] == [4], "its models have no records"


def test_what_the_root_does_not_cover_is_damage(honest, poisoned, tmp_path):
    folder = LedgerFolder(shutil.copytree(ledger_of(honest), tmp_path / "x"))
    shutil.copy(LedgerFolder(ledger_of(poisoned)).proof_paths()[0], folder.path)
    shutil.copy(folder.log(1).path, folder.path / "node-00099.car")
    with folder.log(1).models_path.open("ab") as file:
        file.write(folder.log(2).models_path.read_bytes()[: folder.log(2).model_bytes])
    found = verify(folder)
    assert [*found.damaged] == [1] and len(found.problems) == 2 and not found.false


def test_files_of_a_terabyte_are_damage_and_are_not_read(honest, tmp_path):
    folder = LedgerFolder(shutil.copytree(ledger_of(honest), tmp_path / "x"))
    with folder.log(2).path.open("ab") as file:
        file.write(b"\x80\x80\x80\x80\x80\x01")  # a block of 2**35 bytes begins
    proof = folder.path / "proof-x.car"
    proof.touch()
    for path in (folder.log(1).path, folder.log(2).path, folder.root_path, proof):
        os.truncate(path, 10**12)
    found = verify(folder)
    assert found.damaged.keys() == {1, 2}
    assert found.damaged[1].endswith("a block does not match its CID")
    assert found.damaged[2].endswith("a block has more than 67,108,864 bytes")
    of_root, of_proof = found.problems
    assert of_root.endswith("root.cbor has more than 67,108,864 bytes")
    all_models = 12 * 4 * folder.run.floats
    assert of_proof.endswith(f"proof-x.car has more than {2**26 + 2 * all_models:,} bytes")
    os.truncate(folder.path / "run.cbor", 10**12)
    with pytest.raises(Damaged, match=r"run\.cbor has more than 67,108,864 bytes"):
        LedgerFolder(folder.path)


def test_a_run_does_not_resume_with_a_shortened_ledger(tmp_path, capsys):
    out = tmp_path / "a.h5"
    run = "run", *sets(*HEAL, *LEDGER, "run.cycles=2"), "-o", out, "--keep-state"
    assert command(capsys, *run)[0] == 0
    with changed(ledger_of(out) / "node-00003.models", b""):
        code, text = command(capsys, *run, "--resume", *sets("run.cycles=4"))
    assert code == 2 and "node-00003.models is shorter" in text and complaints(out) == []
    assert command(capsys, *run, "--resume", *sets("run.cycles=4"))[0] == 0
    assert complaints(out) == []


# Commands.


def test_verify_names_the_false_hub_without_torch_mpi_and_results(poisoned, tmp_path):
    shutil.copytree(ledger_of(poisoned), tmp_path / "copy")
    absent = without(tmp_path, "torch", "mpi4py", "h5py")
    done = healmpi("ledger", "verify", "copy", cwd=tmp_path, **absent)
    (hub,) = byzantine(poisoned)
    assert done.code == 3 and done.out.endswith("\nFALSE\n"), done
    assert "logs: 12 of 12 are whole" in done.out
    assert f"node {hub}, first in cycle 3: false average" in done.out


def test_the_root_in_the_results_is_that_of_the_ledger(honest, capsys):
    root = command(capsys, "info", honest)[1].partition("ledger root: ")[2]
    code, text = command(capsys, "ledger", "verify", honest, "--root", root)
    assert code == 0 and text.endswith("proven false: 0 nodes RIGHT") and "seed 1" in text
    code, text = command(capsys, "ledger", "verify", honest, "--root", root[:-1])
    assert code == 2 and "expected a CID" in text


def test_the_libraries_of_ipfs_read_the_export_and_compute_the_same_cids(
    poisoned, tmp_path, capsys
):
    libraries = Path(sys.prefix) / "ipfs" / "node_modules"
    if not libraries.is_dir() or not shutil.which("node"):
        pytest.skip("needs Node.js and npm; bash jobs/setup.sh test then installs the libraries")
    code, text = command(capsys, "ledger", "export", poisoned, tmp_path / "out.car")
    shutil.copy(SUPPORT / "read_car.mjs", tmp_path)
    (tmp_path / "node_modules").symlink_to(libraries)
    done = finish(start(["node", "read_car.mjs", "out.car"], tmp_path), 120)
    assert code == done.code == 0, done
    found, mine, folder = (
        json.loads(done.out),
        verified(poisoned),
        LedgerFolder(ledger_of(poisoned)),
    )
    assert text.endswith(found["root"]) and found["root"] == blocks.text_of(mine.root)
    assert found["records"] == mine.records and found["unreached"] == 0 and mine.stored
    assert found["models"] == {
        blocks.text_of(cid): hashlib.sha256(log.model(cid).data).hexdigest()
        for log in map(folder.log, range(12))
        for cid in log.model_names()
    }


def test_export_finds_the_only_ledger_and_replaces_nothing(honest, tmp_path, capsys):
    out = tmp_path / "out.car"
    assert "has 0 ledgers" in command(capsys, "ledger", "export", out)[1]
    copy = shutil.copytree(ledger_of(honest), tmp_path / "a.h5.ledger")
    assert command(capsys, "ledger", "export", out)[0] == 0
    before = out.read_bytes()
    assert "--force replaces it" in command(capsys, "ledger", "export", out)[1]
    assert "expected a name with .car" in command(capsys, "ledger", "export", copy)[1]
    (copy / "node-00002.models").unlink()
    assert command(capsys, "ledger", "export", out, "--force")[0] == 3
    assert out.read_bytes() == before


def write_key(path: Path, key, password: bytes = b"") -> None:
    how = (
        serialization.BestAvailableEncryption(password)
        if password
        else serialization.NoEncryption()
    )
    path.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, how))  # fmt: skip


def test_keys_come_from_files_and_no_two_runs_share_records(tmp_path, capsys):
    keys = [ed25519.Ed25519PrivateKey.generate() for _ in range(8)]
    for node, key in enumerate(keys):
        write_key(tmp_path / f"node-{node}.pem", key)
    first = tmp_path / "node-0.pem"
    first.write_bytes(b"\xef\xbb\xbf" + first.read_bytes().replace(b"\n", b"\r\n"))
    options = [*TINY, *LEDGER, "run.cycles=3", f"ledger.keys={tmp_path}"]
    one, other = execute(options, tmp_path / "a.h5"), in_pieces(options, tmp_path, [1])
    runs = [LedgerFolder(ledger_of(out)).run for out in (one, other)]
    assert complaints(one) == complaints(other) == [] and runs[0].cid != runs[1].cid
    assert runs[0].seed is None and records.public_text(keys[5]).encode() in runs[0].data
    for write, words in (
        (lambda: write_key(first, keys[0], b"secret"), "has a password"),
        (lambda: write_key(first, ec.generate_private_key(ec.SECP256R1())), "another algorithm"),
        (lambda: first.write_text("hello"), "is not a private key"),
        (lambda: os.truncate(first, 10**12), "it has more than 65,536 bytes"),
        (first.unlink, "cannot be read"),
    ):
        write()
        code, text = command(capsys, "run", *sets(*options), "-o", tmp_path / "c.h5")
        assert code == 2 and words in text and not [*tmp_path.glob("c.h5*")]


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["ledger.check_rate=0.1"], "unless ledger.kind is 'log'"),
        ([*LEDGER, "ledger.check_rate=10"], "ledger.check_rate = 10"),
        ([*LEDGER, "run.algorithm=gossip"], "as in heal, heal+, federated"),
        ([*LEDGER, "rule.codec=int8"], "a packed model is not the average"),
        ([*LEDGER, "run.algorithm=diloco"], "depends on its momentum"),
        ([*LEDGER, f"rule.average={ROOT}/docs/examples/median.py:Median"], "without custom code"),
        ([*LEDGER, *WIDE, "run.cycles=10000000", "run.nodes=40"], "its models need about 1"),
    ],
)
def test_what_cannot_work_is_refused_before_the_run(options, words, tmp_path, capsys):
    code, text = command(capsys, "run", *sets(*TINY, *options), "-o", tmp_path / "a.h5")
    assert code == 2 and words in text and not [*tmp_path.iterdir()]


def test_without_the_extra_only_the_ledger_is_refused(tmp_path):
    absent, run = without(tmp_path, "libipld"), ["run", *sets(*TINY, "run.cycles=1"), "-o", "a.h5"]
    done = healmpi(*run, *sets(*LEDGER), cwd=tmp_path, **absent)
    assert done.code == 2 and "-m pip install 'libipld>=4.1'`" in done.err
    assert healmpi(*run, cwd=tmp_path, **absent).code == 0


SIZED = [
    *TINY,
    *LEDGER,
    "model.name=logistic",
    "run.nodes=20",
    "run.warmup_cycles=8",
    "run.cycles=8",
]


@pytest.mark.parametrize(
    "more",
    [
        ["elevator.hub_count=4", "rule.fanout=3"],
        ["run.algorithm=heal+"],
        ["run.algorithm=federated", "rule.participation=0.5"],
    ],
)
def test_the_size_of_models_and_of_records_is_known_before_the_run(more, tmp_path):
    path = ledger_of(execute([*SIZED, *more], tmp_path / "a.h5"))
    config = Config.load(None, [*SIZED, *more]).resolve()
    estimates = estimate_bytes(config, LedgerFolder(path).run.floats, config.run.cycles)
    for estimate, pattern in zip(estimates, ("*.models", "*.car"), strict=True):
        size = sum(file.stat().st_size for file in path.glob(pattern))
        assert 0.95 * size <= estimate <= 1.25 * size


def test_a_disk_with_room_for_the_models_but_not_their_records_is_refused(
    tmp_path, capsys, monkeypatch
):
    # 116 parameters: the models take 1.0 GB, and 2 million records more than that.
    options = "data.dataset=spambase", "run.nodes=100", "run.cycles=20000", "ledger.kind=log"
    usage = shutil.disk_usage(tmp_path)._replace(free=1_900_000_000)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    run = "run", *sets(*options), "--time-limit", "6", "-o", tmp_path / "a.h5"
    code, text = command(capsys, *run)
    assert code == 2 and "and its records 1.3 GB, but only 1.9 GB are free" in text


def test_only_force_replaces_the_ledger_of_another_run(honest, tmp_path, capsys):
    copy = shutil.copytree(ledger_of(honest), tmp_path / "a.h5.ledger")
    (copy / "notes.txt").write_text("mine")
    run = "run", *sets(*TINY, *LEDGER, "run.cycles=2"), "-o", tmp_path / "a.h5"
    for more in ((), ("--resume",)):
        code, text = command(capsys, *run, *more)
        assert code == 2 and "has the ledger of another run" in text
    assert command(capsys, *run, "--force")[0] == 0 and complaints(tmp_path / "a.h5") == []
    assert (copy / "notes.txt").exists() and not (copy / "node-00011.car").exists()


def test_a_client_that_becomes_a_hub_while_it_trains_is_not_proven_false(tmp_path):
    """Node 3 sends its model to itself, and averages it in the next round. Node 1 is Byzantine."""
    faults = (
        "faults.plan=[{kind='byzantine', behaviour='poison', cycle=2, last_cycle=7, hubs='one'},"
        " {kind='crash', cycle=3, best_connected=3, point='after_promise'}]"
    )
    options = [
        *("data.dataset=synthetic", "data.samples=60", "data.features=3", "model.name=logistic"),
        *("run.nodes=6", "run.cycles=8", "run.seed=55499", "run.warmup_cycles=1", faults),
        *("data.partition=dirichlet", "topology.view_size=5", "elevator.hub_count=2"),
        *("rule.fanout=2", "rule.group_attempts=1", "rule.delta_ticks=2", "rule.participation=0.5"),
        *("rule.weighting=samples", "rule.control_variates=true", "learner.optimizer=sgd"),
        *("clock.kind=simulated", "clock.patience=0.5", "compute.profile=phones"),
        *("compute.availability=markov", "compute.on_s=5", "compute.off_s=1"),
        *("ledger.kind=log", "ledger.check_rate=0.3", "topology.heals=false"),
    ]
    out = execute(options, tmp_path / "out.h5")
    assert byzantine(out) == {1}
    assert complaints(out) == []
