"""A custom rule pays for what it sends, in bytes and in simulated time: no more and no less.

Four nodes form a ring. A model has 4000 floats and counts as 1 MB, and links carry one byte in a
microsecond, which is a tick. So a model takes a second on the uplink, and another on the downlink.
"""

import h5py
import pytest
from support.launch import ROOT
from support.results.compare import assert_same, assert_same_on_ranks, tables
from support.runs.simulate import bits, execute, in_pieces, simulate, until

from healmpi.algorithms.ask_for_model import HANDOVER
from healmpi.clocks.simulated import rehearsal
from healmpi.engine.guard import RunFailed

RULES = ROOT / "tests/support/extensions/partial.py"
DATA = ["data.dataset=synthetic", "data.features=1999", "data.samples=80", "model.name=logistic"]
LINKS = [
    *("clock.kind=virtual", "network.profile=uniform", "network.model_mb=1"),
    *("network.rate_mbit=8", "network.latency_ms=1", "network.jitter_ms=0"),
]
RUN = [*DATA, *LINKS, "run.nodes=4", "run.cycles=6", "evaluation.every=0"]
HEADER = 32
LATENCY = 1000
PEERS = 2
FLOAT = 250  # bytes; a rehearsal counts the header of a message as one more


def job(rule="Part", **options):
    chosen = [f"rule.options.{name}={str(value).lower()}" for name, value in options.items()]
    return [*RUN, "run.algorithm=ring", f"rule.factory={RULES}:{rule}", *chosen]


def model_hop(run):
    return run.nodes[0].rule.pace.model_hop


def way_of(size_bytes):
    return LATENCY + 2 * (HEADER + size_bytes)


def notes_of(overrides, folder):
    with h5py.File(execute(overrides, folder / "run.h5")) as file:
        return "".join(file["summary"].attrs.get("notes", ()))


# Time.


def test_a_rule_that_sends_a_hundredth_waits_for_that_and_gets_everything_in_time():
    run = simulate(*job(share=0.01))
    assert model_hop(run) == way_of(PEERS * (10_000 + FLOAT))
    assert all(set(node.rule.heard) == {PEERS} for node in run.nodes.values())


def test_it_makes_many_more_rounds_in_the_same_time_with_the_default_period():
    whole = simulate(*job(), "run.seconds=6").column("trained").sum()
    hundredth = simulate(*job(share=0.01), "run.seconds=6").column("trained").sum()
    assert 40 * whole < hundredth < 100 * whole


@pytest.mark.parametrize("rule", ["Part", "Declared"])
@pytest.mark.parametrize("share", [0.1, 1.0])
def test_the_default_period_is_what_the_uplinks_need_for_a_round(rule, share):
    run = simulate(*job(rule, share=share))
    assert run.rows[0].time_s == pytest.approx(PEERS * share, rel=0.03)  # a model takes a second


def test_a_declared_size_counts_exactly():
    assert model_hop(simulate(*job("Declared", share=0.01))) == way_of(10_000)


def test_the_pieces_of_a_message_count_together():
    assert model_hop(simulate(*job(share=0.01, pieces=5))) == way_of(PEERS * 5 * (10_000 + FLOAT))


def test_a_packed_part_counts_as_it_is_packed():
    run = simulate(*job(share=0.1), "rule.codec=bf16")
    assert model_hop(run) == pytest.approx(way_of(PEERS * 50_000), rel=0.02)


@pytest.mark.parametrize(
    "overrides",
    [job(), job(share=0.01, pieces=100), job(share=0.01, whole_in=100), job("LargeChanges")],
    ids=["whole", "in pieces", "rarely whole", "by a threshold"],
)
def test_a_rule_that_can_send_a_whole_model_waits_for_one(overrides):
    assert model_hop(simulate(*overrides)) == way_of(1_000_000)


def test_a_rehearsal_that_fails_is_silent_and_changes_nothing(capsys):
    run = simulate(*job("Picky", share=0.01))
    assert model_hop(run) == way_of(1_000_000)
    assert capsys.readouterr().out.count("offering") == run.column("trained").sum()


@pytest.mark.parametrize("overrides", [job(share=0.01), [*RUN, "run.algorithm=sparta"]])
def test_a_node_that_restarts_waits_for_a_whole_model_although_its_rule_sends_parts(overrides):
    crash = '{kind="crash", cycle=3, nodes=[1], restart_after=1, restart_from="ask"}'
    run = simulate(*overrides, "run.seconds=3", f"faults.plan=[{crash}]")
    arrived = run.of_kinds("messages_in", HANDOVER)[:, 1, 0]
    trained = run.column("trained")[:, 1]
    assert run.of_kinds("messages_out", HANDOVER).sum() == arrived.sum() == 1
    assert not trained[3 : arrived.argmax()].any()
    assert trained[arrived.argmax() :].any()


# Bytes.


@pytest.mark.parametrize(
    ("options", "payload_bytes"),
    [
        ({}, 1_000_000),
        ({"marked": False}, 1_000_000),
        ({"marked": False, "share": 0.01}, 10_000),
        ({"form": "subclass"}, 1_000_000),
        ({"form": "subclass", "marked": False}, 1_000_000),
        ({"form": "ids", "share": 0.01}, 10_000),
        ({"form": "ids", "marked": False}, 16_000),
    ],
)
def test_a_payload_has_the_same_size_in_the_results_and_on_the_links(options, payload_bytes):
    run = simulate(*job(**options))
    size = run.column("messages_out").sum() * (HEADER + payload_bytes)
    assert run.column("link_bytes").sum() == size > 0
    assert sum(row.column("uplink_s").sum() for row in run.rows) == pytest.approx(size / 1e6)


def test_a_budget_of_megabytes_ends_a_run_whose_kind_is_not_marked():
    run = simulate(*job(marked=False), "run.megabytes=9")
    assert len(run.rows) == 2  # in each cycle, four nodes send two models of 1 MB


@pytest.mark.parametrize("form", ["list", "tuple", "dict", "dataclass", "tensor"])
def test_a_model_cannot_travel_uncounted_in_another_object(form):
    with pytest.raises(RunFailed, match=r"sends a message of kind plain with (a|the) payload"):
        simulate(*job(form=form, marked=False))


# Notes.


@pytest.mark.parametrize("rule", ["Part", "Declared"])
@pytest.mark.parametrize("share", [0.01, 1.0])
def test_a_run_that_allows_for_what_is_sent_has_no_note(rule, share, tmp_path):
    assert notes_of(job(rule, share=share), tmp_path) == ""


@pytest.mark.parametrize("form", ["array", "ids"])
def test_a_model_in_a_kind_that_is_not_marked_gets_a_note(form, tmp_path):
    notes = notes_of(job(marked=False, form=form), tmp_path)
    assert "kind plain are as large as a model" in notes
    assert "carries_model=True" in notes


def test_more_than_a_model_in_a_message_gets_a_note(tmp_path):
    notes = notes_of(job(share=2.0), tmp_path)
    assert "8000 floats in a message, and deadlines allow for 4000, so such messages" in notes


def test_more_than_in_the_rehearsal_gets_a_note(tmp_path):
    notes = notes_of([*job(share=0.01, whole_in=129), "run.cycles=130"], tmp_path)
    assert "4000 floats in a message, and deadlines allow for 82, so such messages" in notes


def test_a_run_that_is_too_large_to_rehearse_says_how_to_wait_less(tmp_path, monkeypatch):
    monkeypatch.setattr(rehearsal, "WORK_FLOATS", 100_000)
    notes = notes_of(job(share=0.01), tmp_path)
    assert "40 floats in a message, and deadlines allow for 4000, so nodes may wait" in notes
    assert "vector_size" in notes


# The same bits.


def test_a_rehearsed_run_resumes_with_the_same_bits(tmp_path):
    whole = execute(job(share=0.01), tmp_path / "whole.h5")
    assert_same(tables(whole), tables(in_pieces(job(share=0.01), tmp_path, [2, 4])), "resumed")


def test_a_run_that_began_without_a_rehearsal_keeps_its_period(tmp_path, monkeypatch):
    overrides = job(share=0.01)
    with monkeypatch.context() as patch:
        patch.setattr(rehearsal, "WORK_FLOATS", 0)
        whole = execute(overrides, tmp_path / "whole.h5")
        until(overrides, tmp_path / "pieces.h5", 2)
    assert_same(tables(whole), tables(in_pieces(overrides, tmp_path, [4])), "resumed")


ON_RANKS = [job(share=0.01), job(form="subclass", marked=False), job(form="ids", share=0.01)]


@pytest.fixture(scope="module")
def alone():
    return [bits(run) for run in ON_RANKS]


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_the_bits_are_the_same_on_two_ranks(flavour, alone, tmp_path):
    assert_same_on_ranks(flavour, 2, ON_RANKS, alone, tmp_path)
