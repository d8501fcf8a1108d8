"""State that cannot be averaged goes from one model to another, or is named."""

import random

import pytest
import torch
from support.peer.training.observed_models import Odd, Ranged, advanced, assert_has_seen
from torch import nn

from healmpi.peer.protocol import records
from healmpi.peer.protocol.membership import proposals
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried import serialization
from healmpi.peer.training.model.carried.buffer_roles import can_follow


def carried_after(seen, *local):
    model = BorrowedModel(Odd(), local)
    model.module.advance(seen)
    model.read()
    return model.carried()


def masked(size, diagonal=1):
    net = nn.Linear(1, 1)
    net.register_buffer("mask", torch.full((size, size), -torch.inf).triu(diagonal))
    return BorrowedModel(net)


def test_a_newcomer_gets_all_of_it_and_passes_it_on(caplog):
    second = BorrowedModel(Odd())
    second.load_carried(carried_after(3.0))
    third = BorrowedModel(Odd())
    third.load_carried(second.carried())
    assert_has_seen(third.module.state_dict(), 3.0)
    assert not caplog.records


def test_local_state_does_not_leave():
    named, _ = records.split(carried_after(3.0, "h*", "_extra_state"))
    assert [*named] == ["unset", "phase", "channels", "scale"]


def test_a_large_mask_is_neither_copied_nor_sent_until_one_value_changes(monkeypatch):
    founder = masked(300)
    with monkeypatch.context() as patch:
        patch.delattr(serialization, "encode")
        founder.read()
        assert len(founder.carried()) < 50
    founder.module.mask[0, 1] = 5
    founder.read()
    newcomer = masked(300)
    newcomer.load_carried(founder.carried())
    assert newcomer.module.mask[0, 1] == 5


@pytest.mark.parametrize("size", [3, 300])
def test_a_constant_that_differs_is_kept_and_named(size, caplog):
    newcomer = masked(size, diagonal=2)
    newcomer.load_carried(masked(size).carried())
    assert newcomer.module.mask[0, 1] == 0
    assert "mask, since this peer has begun with other values" in caplog.text


def test_what_cannot_travel_is_named_once(caplog, monkeypatch):
    monkeypatch.setattr(records, "MOST_BYTES", 1000)
    net = Odd()
    net.notes = random.Random()
    net.register_buffer("edges", torch.eye(2).to_sparse())
    net.register_buffer("long", torch.full((500,), torch.inf))
    BorrowedModel(net).read()
    assert [record.args[0] for record in caplog.records] == ["edges", "long", "_extra_state"]


def test_plain_data_keep_their_types():
    value = {"a\n": [None, True, 2**70, b"\0\n"], (1, 2): (-torch.inf, "é")}
    assert repr(serialization.decode(serialization.encode(value), "")) == repr(value)


@pytest.mark.filterwarnings("ignore:Casting complex")
def test_damaged_records_are_loaded_or_refused_whole():
    generator = random.Random(0)
    intact = carried_after(3.0)
    for place in range(len(intact)):
        data = bytearray(intact)
        data[place] = generator.choice(b'-0919[]",\0\xff')
        newcomer = BorrowedModel(Odd())
        try:
            newcomer.load_carried(bytes(data))
        except ValueError:
            assert newcomer.module.highest == -torch.inf and newcomer.module.steps == 0


def test_a_model_follows_only_a_description_of_the_same_network():
    def follows(net, other):
        return can_follow(net, BorrowedModel(net).description(), BorrowedModel(other).description())

    wider = advanced(1.0)
    wider.channels = torch.zeros(5)
    assert follows(Odd(), advanced(1.0)) and follows(advanced(1.0), Odd())
    assert not follows(advanced(1.0), wider)
    assert not follows(Ranged(), Odd())
    assert not follows(nn.Linear(1, 1), nn.Linear(1, 2))


def test_a_buffer_that_the_team_lacks_is_named(caplog):
    smaller = Ranged()
    del smaller.highest
    founder = BorrowedModel(smaller)
    BorrowedModel(Ranged(2.0), team=founder.description()).load_carried(founder.carried())
    assert "the team has no values for highest" in caplog.text


@pytest.mark.parametrize("seen", [(3.0, -7.0), (-7.0, 3.0)])
def test_among_peers_with_equal_steps_all_values_come_from_one(seen):
    shown = [proposals.proposals_of(carried_after(seen[peer]), 10, peer) for peer in range(2)]
    model = BorrowedModel(Odd())
    model.load_carried(proposals.for_peer(proposals.greatest(shown)))
    assert_has_seen(model.module.state_dict(), seen[1])
