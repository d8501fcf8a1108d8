"""In true churn a node that leaves is gone, and its newcomer is a stranger."""

import h5py
import numpy as np
import pytest
from support.clocks.realtime_runs import complaints
from support.launch import run_many
from support.results.compare import assert_same, assert_same_on_ranks
from support.runs import drawn
from support.runs.simulate import bits, execute, reference_bits, simulate

from healmpi.config.configuration import Config
from healmpi.faults.node_ids import ID_LIMIT, NodeIds
from healmpi.messages import MODEL, Message

NEW, REUSED = "faults.churn_ids=new", "faults.churn_ids=reused"
SMALL = [*drawn.TINY, "run.nodes=16", "topology.view_size=6", "elevator.hub_count=2"]
CHURN = ["faults.churn_fraction=0.25", "faults.churn_first_cycle=4", "faults.churn_last_cycle=7"]
HUBS_LEAVE = 'faults.plan=[{kind = "churn", cycle = 8, hubs = "all"}]'
SIMULATED = ["clock.kind=simulated", "network.profile=lan"]
DRAWN = [drawn.true_churn(number) for number in range(2 * len(drawn.OPEN_ALGORITHMS))]


def resolved(*overrides):
    return Config.load(None, [*SMALL, "run.cycles=8", *overrides]).resolve(1)


def test_a_message_reaches_a_newcomer_only_under_its_own_id():
    ids = NodeIds(10, renews=True)
    ids.replace(3, tick=50)
    to_newcomer, to_predecessor = (Message(MODEL, 1, target, 5, 50) for target in (13, 3))
    assert ids.by_place(to_newcomer).target == ids.by_place(to_predecessor).target == 3
    assert ids.is_lost(ids.by_place(to_predecessor))
    assert not ids.is_lost(ids.by_place(to_newcomer))
    assert ids.by_id([ids.by_place(to_newcomer)]) == [to_newcomer]


def test_messages_under_way_to_or_from_a_node_are_lost_when_it_leaves():
    ids = NodeIds(10, renews=True)
    sent = [ids.by_place(Message(MODEL, *ends, 4, 49)) for ends in ((1, 3), (3, 1), (1, 2))]
    ids.replace(3, tick=50)
    assert [ids.is_lost(message) for message in sent] == [True, True, False]


def test_the_ids_of_a_place_begin_again_at_the_limit():
    ids = NodeIds(60_000, renews=True)
    given = []
    for tick in range(17):
        ids.replace(7, tick)
        given.append(ids.id_at(7))
    assert len(set(given)) == 17 and max(given) < ID_LIMIT and given[-1] == 7


@pytest.mark.parametrize("clock", [[], SIMULATED], ids=["lockstep", "simulated"])
def test_a_newcomer_inherits_the_role_of_a_hub_only_with_its_id(clock):
    reused = simulate(*SMALL, *clock, "run.cycles=8", HUBS_LEAVE, REUSED)
    hubs = reused.column("is_hub")[6]
    assert hubs.sum() == 2 and reused.column("is_hub")[7, hubs].all()
    assert not reused.column("messages_dropped")[:-1].any()

    run = simulate(*SMALL, *clock, "run.cycles=16", HUBS_LEAVE, NEW)
    assert np.array_equal(run.column("model_crc32")[:7], reused.column("model_crc32")[:7])
    assert not run.column("is_hub")[7, hubs].any()
    assert (run.column("messages_dropped")[7, hubs].sum(axis=1) >= 14).all()  # all have asked them
    assert run.column("is_hub")[-1].sum() == 2 and not run.complaints


@pytest.mark.parametrize("algorithm", drawn.OPEN_ALGORITHMS)
def test_views_forget_those_that_left_and_newcomers_take_part(algorithm):
    cycles = 80 if algorithm == "heal-fast" else 24  # its nodes gossip once in four cycles
    options = *SMALL, *CHURN, NEW, f"run.algorithm={algorithm}", f"run.cycles={cycles}"
    published = simulate(*options, "topology.heals=false")
    assert not published.column("messages_dropped")[-2:].any()
    run = simulate(*options)
    dropped = run.column("messages_dropped").sum(axis=(1, 2))
    assert not dropped[:3].any() and dropped[3:7].all()
    assert dropped[-2:].max() <= 16, "each node asks one contact, which may have left"
    lives = run.column("incarnation")[-1]
    present = set(np.arange(16) + 16 * lives)
    known = {peer for node in run.nodes.values() for peer in node.view}
    assert known <= present and max(known) >= 16
    assert (run.column("staleness")[-1, lives > 0] >= 0).all() and not run.complaints
    assert run.column("steps_kept")[-5:, lives > 0].sum() > 0


def test_the_results_name_places_and_leave_out_links_to_nodes_that_left():
    run = simulate(*SMALL, *CHURN, NEW, "run.cycles=7")
    lives = run.column("incarnation")[-1]
    stored = run.column("views")[-1]
    for place, node in run.nodes.items():
        present = [peer % 16 for peer in node.view if peer // 16 == lives[peer % 16]]
        assert [peer for peer in stored[place] if peer >= 0] == present
    assert (stored < 0).any()
    assert max(member for group in run.groups for member in group.members) < 16


@pytest.mark.parametrize("overrides", DRAWN)
def test_a_run_resumes_in_the_middle_of_churn_with_the_same_bits(overrides):
    assert_same(reference_bits(*overrides), bits(overrides, stops=(4,)), str(overrides))


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_the_same_bits_on_three_ranks(flavour, tmp_path):
    alone = [reference_bits(*overrides) for overrides in DRAWN]
    assert assert_same_on_ranks(flavour, 3, DRAWN, alone, tmp_path)


@pytest.mark.mpi
def test_in_real_time_messages_to_those_that_left_are_lost_and_the_run_replays(tmp_path):
    clock = ["clock.kind=realtime", "clock.slack_ms=10", "clock.period_s=0.3", "run.cycles=9"]
    names = "heal", "epidemic", "heal-fast"
    runs = [[*SMALL, *CHURN, NEW, *clock, f"run.algorithm={name}"] for name in names]
    run_many("openmpi", 2, runs, tmp_path)
    lost_to_predecessors = 0
    for number in range(len(runs)):
        assert complaints(tmp_path / f"{number}.h5") == []
        with h5py.File(tmp_path / f"{number}.h5") as file:
            dropped = file["cycles/messages_dropped"][:-1].sum(axis=2)
            is_newcomer = file["cycles/incarnation"][:-1] > 0
        assert not dropped[:3].any()
        lost_to_predecessors += dropped[is_newcomer].sum()
    assert lost_to_predecessors > 0


ALL_ARE_NEW = '{kind = "churn", cycle = 1, fraction = 1.0}'


@pytest.mark.parametrize("behaviour", ["bloc+poison", "heavy", "everywhere", "split", "alie"])
def test_newcomers_attack_under_their_own_ids(behaviour):
    victims = 'cycle = 7, last_cycle = 9, hubs = "all", dose = 7'
    attack = f'{{kind = "byzantine", {victims}, behaviour = "{behaviour}"}}'
    options = [*SMALL, NEW, "run.cycles=9", "rule.confirm_commits=true", "elevator.hub_count=4"]
    options += ["rule.weighting=models", "rule.hubs_train=true"]
    honest = reference_bits(*options, f"faults.plan=[{ALL_ARE_NEW}]")["model_crc32"]
    attacked = bits([*options, f"faults.plan=[{ALL_ARE_NEW}, {attack}]"], stops=(8,))["model_crc32"]
    assert np.array_equal(honest[:6], attacked[:6]) and not np.array_equal(honest, attacked)


@pytest.mark.parametrize("algorithm", ["gossip", "heal-fast"])
def test_a_newcomer_behind_a_firewall_knows_only_nodes_that_it_can_call(algorithm):
    options = [*SIMULATED, "network.unreachable=0.5", f"run.algorithm={algorithm}", "run.cycles=9"]
    run = simulate(*SMALL, *CHURN, NEW, *options)
    hidden = sorted(run.host._transport.clock.links.capacities.unreachable)
    assert run.column("incarnation")[-1, hidden].any()
    assert not np.isin(run.column("views")[:, hidden], hidden).any()


def test_the_overlay_alone_has_true_churn_too(tmp_path):
    options = [*SMALL[-3:], "run.algorithm=elevator", "run.cycles=8", HUBS_LEAVE, NEW]
    with h5py.File(execute(options, tmp_path / "run.h5")) as file:
        assert file["cycles/common_hubs"][6] == 2
        assert not (file["cycles/is_hub"][6] & file["cycles/is_hub"][7]).any()
        assert file["faults"].attrs["scenario"] == "all hubs churn at 8 (new ids)"


def test_privacy_is_accounted_for_by_place_since_newcomers_take_over_the_data():
    private = ["privacy.unit=node", "privacy.noise=1.0", "rule.weighting=models", "run.cycles=14"]
    run = simulate(*SMALL, *private, NEW, f"faults.plan=[{ALL_ARE_NEW}]")
    clients = ~run.column("is_hub")[-1]
    assert run.rows[-1].column("global_share")[clients] == pytest.approx(1 / clients.sum())


def test_a_custom_rule_gets_new_ids_only_if_it_declares_open_membership(tmp_path):
    (tmp_path / "rules.py").write_text(
        "from healmpi.algorithms.gossip import Gossip\n"
        "class Open(Gossip):\n    open_membership = True\n"
        "class Closed(Gossip):\n    open_membership = False\n"
    )
    options = [*SMALL, *CHURN, NEW, "run.cycles=5", "topology.name=newscast"]
    for name, has_new_ids in (("Open", True), ("Closed", False)):
        run = simulate(*options, f"rule.factory={tmp_path}/rules.py:{name}")
        assert run.column("messages_dropped").any() == has_new_ids


@pytest.mark.parametrize(
    "option",
    ["run.algorithm=ring", "run.algorithm=allreduce", "elevator.lift_cycle=3", "ledger.kind=log"],
)
def test_fixed_members_keep_their_ids(option):
    options = [*SMALL, *CHURN, "run.cycles=5", option]
    assert_same(bits(options), bits([*options, REUSED]), option)


@pytest.mark.parametrize(("nodes", "has_new_ids"), [(65536, True), (65537, False)])
def test_ids_are_new_by_default_while_there_are_enough(nodes, has_new_ids):
    assert resolved(*CHURN, f"run.nodes={nodes}").chosen.renews_ids == has_new_ids
