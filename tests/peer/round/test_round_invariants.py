"""Some seeds of tests/support/peer/round/round_soak.py, and defects that it must find."""

import inspect
import sys
import textwrap

import pytest
from support.peer.round.round_fuzz import odd_answers, odd_messages
from support.peer.round.round_ordeals import FAULTS, absence, cut_pair, ordeal
from support.peer.round.round_soak import life

from healmpi.peer.round.absence import Absence
from healmpi.peer.round.client import Client
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.hub import FragmentHub
from healmpi.peer.round.node import RoundNode
from healmpi.peer.round.outbox import Outbox
from healmpi.peer.round.reachability import Pinger

HARD_SEEDS = {
    47: "a client pulls while moves are on their way",
    119: "moves are sent again after a loss",
    122: "a newcomer trains on its download, and then merges",
    153: "waiting loops are out of step after a join",
    192: "a newcomer is alone from its first step",
    399: "waiting loops are out of step",
    424: "waiting loops are out of step",
    493: "a member returns with a view of two dead leaders",
    941: "two hubs merge the same fork",
    1615: "three sides share some changes",
    5378: "many waiting loops end one after the other",
    17796508: "a first step comes before its member knows its weight",
    17799737: "the same",
    836491120: "the same",
    836493412: "the same",
    836491933: "a slow member always misses the turn of one fragment",
}

HARD_ORDEALS = {
    581237395: "ground is lost in bursts",
    795158355: "other moves overtake a shortcut",
    409126930: "states fill the link",
    301777725: "states pile up",
    672372585: "a new hub knows an old position",
    749160125: "a freeze looks like a slow link",
    232720755: "a hub returns while its moves are fetched",
    479283245: "two hubs measure only each other",
    512561935: "a hub thaws while its fragments move on",
}

# The invariant that breaks, a method, a part of its source, and what replaces that.
DEFECTS = [
    (1, Fragment.take_state, "(state.head, values,", "(state.head, self.values,"),
    (2, Fragment.install, "state.head.contains(self.head)", "True"),
    (3, FragmentHub.next_move, "in ready.values()]", "in ready.values()] * 2"),
    (3, Fragment._payload, "codec == NONE", "True"),
    (3, Outbox.add, "base=base,", ""),
    (4, Outbox.follow_head, "serial >= self.sealed.serial", "True"),
    (4, RoundNode.has_delivered, ">= last.number", ">= 0"),
    (5, Fragment.install, "values, part)", "values, part + 1)"),
    (6, RoundNode.seal, "len(sealed) < room", "True"),
    (6, Client.on_reply, "route.sent_after < reply.serial", "True"),
    (7, Client.on_reply, "self._send_change(index)", "pass"),
    (7, FragmentHub._fetch, "self._source == sender or not self._is_fetching(now)", "False"),
]


@pytest.mark.parametrize("seed", range(5))
def test_a_team_keeps_the_invariants(seed):
    life(seed)


@pytest.mark.parametrize("seed", HARD_SEEDS)
def test_a_team_keeps_the_invariants_in_hard_cases(seed):
    life(seed)


def test_an_exact_state_is_not_confirmed_by_the_rounded_values_of_its_head():
    life(890484049, rounds=True)


def test_odd_messages_do_no_harm():
    for seed in range(20):
        odd_messages(seed)
        odd_answers(seed)


@pytest.mark.parametrize(("invariant", "method", "right", "wrong"), DEFECTS)
def test_the_simulation_finds_a_defect(monkeypatch, invariant, method, right, wrong):
    source = textwrap.dedent(inspect.getsource(method))
    assert source.count(right) == 1
    defined = {}
    exec(source.replace(right, wrong), vars(sys.modules[method.__module__]), defined)
    monkeypatch.setattr(f"{method.__module__}.{method.__qualname__}", defined[method.__name__])
    with pytest.raises(AssertionError, match=f"^{invariant}: "):
        for seed in range(200):
            life(seed)


@pytest.mark.parametrize("first_seed", range(0, 40, 10))
def test_the_invariants_hold_with_scaled_moves(first_seed):
    teams = [life(seed, scales=True) for seed in range(first_seed, first_seed + 10)]
    assert any(record.scaled_moves for team in teams for record in team.records)


@pytest.mark.parametrize("first_seed", range(0, 20, 10))
def test_the_invariants_hold_with_rounded_newcomers(first_seed):
    teams = [life(seed, rounds=True) for seed in range(first_seed, first_seed + 10)]
    assert any(record.rounded_states for team in teams for record in team.records)


@pytest.mark.parametrize("fault", dict.fromkeys(FAULTS))
def test_a_team_averages_during_a_lasting_fault(fault):
    ordeal(1, fault, seconds=20)


@pytest.mark.parametrize("seed", HARD_ORDEALS, ids=HARD_ORDEALS.values())
def test_a_team_averages_in_hard_cases_of_lasting_faults(seed):
    ordeal(seed)


@pytest.mark.parametrize(
    ("invariant", "fault", "part", "method"),
    [(8, cut_pair, Pinger, "review"), (9, absence, Absence, "take_view")],
)
def test_a_lasting_fault_finds_a_defect(monkeypatch, invariant, fault, part, method):
    monkeypatch.setattr(part, method, lambda *_: None)
    with pytest.raises(AssertionError, match=f"^{invariant}: "):
        for seed in range(20):
            ordeal(seed, fault, seconds=20)
