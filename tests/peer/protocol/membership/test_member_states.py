"""A member passes through its states as the table says, and answers each message."""

import itertools
import json
import threading

import networkx
import numpy as np
import pytest
from support.peer.protocol.peer_network import SIZE, Network
from support.peer.protocol.scripted_peers import S, ScriptedPeer

from healmpi import UsageError
from healmpi.peer.protocol import messages
from healmpi.peer.protocol.description import PROTOCOL, protocol
from healmpi.peer.protocol.membership import progress_table
from healmpi.peer.protocol.membership.states import TRANSITIONS, Event, MemberState, next_state
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.round import messages as round_messages
from healmpi.peer.round.heads import NO_HEAD, Head

HELLO = messages.Hello(0, [], {})


def piece(progress_table="[500]", addresses=()):
    return messages.Piece(0, np.zeros(0, np.float32), 0, addresses, {}, progress_table, "", "[]")


def state(value):
    values = np.full(SIZE, value, np.float32).view(np.uint8)
    return messages.Batch([round_messages.State(0, Head(9), values, values[:0])], [])


@pytest.fixture
def network():
    return Network()


@pytest.fixture
def founder(network):
    network.add(0, step_s=None, start=3, progress=40)
    network.run(0.1)
    return network.members[0]


@pytest.fixture
def teammate(network, founder):
    other = ScriptedPeer(network, 1, team=founder.replica.team)
    other.send(HELLO)
    return other


def test_every_state_can_be_reached_and_closed_and_a_team_is_never_lost():
    graph = networkx.DiGraph({state: [*row.values()] for state, row in TRANSITIONS.items()})
    assert {*networkx.bfs_tree(graph, MemberState.DISCOVERING)} == {*MemberState}
    for state in {*MemberState} - {MemberState.CLOSED}:
        assert next_state(state, Event.STOPPED) is MemberState.CLOSED
    assert not networkx.has_path(graph, MemberState.STARTING, MemberState.DISCOVERING)
    with pytest.raises(AssertionError, match="FOUNDED cannot happen in the state DOWNLOADING"):
        next_state(MemberState.DOWNLOADING, Event.FOUNDED)


def test_a_newcomer_goes_through_the_states_in_order(network, founder):
    network.add(1, [0])
    member = network.members[1]
    network.at(2 * S, network.close, 1, 0.2)
    states = []
    while network.now < 3 * S:
        states.append(member.state.name)
        network.run(0.0005)
    passed = [name for name, _ in itertools.groupby(states)]
    assert passed == ["DISCOVERING", "DOWNLOADING", "STARTING", "ACTIVE", "FINISHING", "CLOSED"]
    assert founder.members == ("0",)


def test_a_member_with_its_last_model_answers_nobody(network, founder):
    caller = ScriptedPeer(network, 1)
    del network.members[0]  # the test drives it
    network.loops[0].submit_last(linger_s=0)
    founder.tick(network.now)
    assert founder.state is MemberState.FINISHED
    network.transports[0].wake = lambda: founder.tick(network.now)
    caller.send(HELLO)
    assert caller.inbox == []


@pytest.mark.parametrize(
    ("may_found", "progress", "state"),
    [(True, 0, "ACTIVE"), (False, 9, "ACTIVE"), (False, 0, "DISCOVERING")],
)
def test_after_two_silent_seconds_a_member_founds_a_team_if_it_may_or_has_steps(
    network, caplog, may_found, progress, state
):
    network.add(0, [1], progress=progress)
    network.transports[0].may_found = may_found
    network.run(1.99)
    assert network.members[0].state is MemberState.DISCOVERING
    network.run(0.02)
    assert network.members[0].state.name == state
    assert ("goes on from its 9 steps" in caplog.text) == bool(progress)


def test_an_invited_founder_waits_five_seconds_after_the_last_piece(network):
    network.add(0, [1])
    hub = ScriptedPeer(network, 1)
    hub.send(messages.Invitation())
    network.run(3)
    hub.send(messages.PieceRequest(0))
    network.run(4.9)
    assert network.members[0].state is MemberState.STARTING
    network.run(0.7)
    assert network.members[0].state is MemberState.ACTIVE


@pytest.mark.parametrize(
    ("algorithm", "request_class", "seconds"),
    [("gossip", messages.PieceRequest, [0, 3, 8]), ("streamed", messages.Batch, [0, 3, 6, 9])],
)
def test_a_download_is_asked_for_again_after_pauses_and_fails_in_silence(
    algorithm, request_class, seconds
):
    """It asks at the first message after 2 s. For pieces, which are large, that time doubles."""
    network = Network({"run": {"algorithm": algorithm}})
    network.add(0, [1])
    source = ScriptedPeer(network, 1, team=5)
    asked_s = []
    for second in range(10):
        source.send(HELLO)
        asked_s += [second for _ in source.take(request_class)]
        network.run(0.99)
    assert asked_s == seconds
    assert network.members[0].state is MemberState.DOWNLOADING
    network.run(7)
    assert network.members[0].state is MemberState.DISCOVERING


@pytest.mark.parametrize(("table", "steps"), [("[500]", 500), ("damaged", 490)])
def test_a_member_takes_over_all_of_a_further_team(network, founder, caplog, table, steps):
    source = ScriptedPeer(
        network, 1, team=5, age=90 * S, round=8, cycle=70, progress=490, training=6
    )
    third = ScriptedPeer(network, 2)
    source.send(HELLO)
    source.send(state(7))
    assert founder.replica.team != 5
    source.send(piece(table, addresses=["2"]))
    header, greeting = third.inbox[0]
    assert isinstance(greeting, messages.Hello)
    assert (header.team, header.age, header.round, header.cycle) == (5, 90 * S, 8, 70)
    assert (header.progress, header.training) == (steps, 6)
    assert (network.saved(0).fragments[0] == 7).all()
    assert f"replaced, after 40 steps, by that of the team of 1, which has {steps}" in caplog.text


def test_a_peer_that_ends_during_a_download_says_so(network, founder):
    ScriptedPeer(network, 1, team=5, progress=500).send(HELLO)
    network.close_all(0)
    assert "its model has not arrived yet" in network.ended[0]


def test_a_member_answers_a_newcomer_without_counting_it(network, founder):
    newcomer = ScriptedPeer(network, 1)
    for body in (messages.AddressRequest("tunnel"), messages.Hello(77, [], {})):
        newcomer.send(body)
    assert [body for _, body in newcomer.inbox] == [
        messages.AddressReply("tunnel"),
        messages.HelloReply(77),
    ]
    newcomer.send(messages.Batch([round_messages.Pull(0, NO_HEAD)], []))
    [[pulled]] = (batch.messages for batch in newcomer.take(messages.Batch))
    assert pulled.values.view(np.float32).tolist() == [3] * SIZE
    newcomer.send(messages.PieceRequest(1))
    newcomer.send(messages.PieceRequest(2))
    [only] = newcomer.take(messages.Piece)
    assert only.values.tolist() == [3] * SIZE
    assert json.loads(only.history) == [[founder.replica.team, 40]]
    assert founder.members == ("0",)


def test_a_member_answers_gossip_and_says_in_it_that_it_leaves(network, founder, teammate):
    assert founder.members == ("0", "1")
    teammate.send(messages.ProgressReport("[60]"))
    assert teammate.take(messages.ProgressReport) == []
    teammate.send(messages.VersionsRequest("[70]"))
    [reply] = teammate.take(messages.VersionsReply)
    assert progress_table.parse(reply.progress_table)[0] == 70
    teammate.send(messages.ProgressRequest("[80]"))
    network.stop(0)
    network.run(0.01)
    answer, last = (
        progress_table.parse(told.progress_table) for told in teammate.take(messages.ProgressReport)
    )
    assert answer[0] == last[0] == 80
    assert [len(progress_table.present(rows)) for _, rows in (answer, last)] == [1, 0]
    assert teammate.inbox[-1].body == messages.Goodbye({})


def test_a_batch_that_a_goodbye_has_overtaken_does_not_revive_its_sender(
    network, founder, teammate
):
    network.run(0.5)
    late = teammate.take(messages.Batch)[0]
    teammate.send(messages.Goodbye({}))
    teammate.send(late)
    assert founder.members == ("0",)
    teammate.send(HELLO)
    assert founder.members == ("0", "1")


def test_the_status_costs_no_contact_and_no_counted_byte(network, founder):
    asker = ScriptedPeer(network, 9, listens=False, schema_hash="")
    asker.send(messages.StatusRequest())
    asker.send(messages.StatusRequest())
    _, reply = asker.take(messages.StatusReply)
    total, [(row, _)] = progress_table.parse(reply.progress_table)
    assert (reply.protocol, total, row.bytes_sent, row.bytes_received) == (PROTOCOL, 40, 0, 0)
    assert [*founder.peer_table] == []
    assert network.transports[0].connections == {}


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_flush_ends_once_another_member_has_the_steps_or_warns(
    network, founder, caplog, is_cut_off
):
    network.add(1, [0])
    network.run(1.5)
    if is_cut_off:
        network.apart = {1}
        network.run(0.5)
    network.step_s[1] = None
    network.models[1][-1] += 1
    network.loops[1].flush()
    flushed = network.members[1].shared.flushed = threading.Event()
    network.until(flushed.is_set, "it has flushed", 4 if is_cut_off else 1)
    assert founder.runner.common[0][-1] == (3 if is_cut_off else 4)
    assert ("may not have reached the others" in caplog.text) == is_cut_off


# Members that differ.


def test_another_schema_gets_a_refusal_that_every_release_can_read(network, founder):
    stranger = ScriptedPeer(network, 1, schema_hash="other")
    stranger.send(HELLO)
    [(header, refusal)] = stranger.inbox
    assert refusal.description["the shape of counts"] == f"[{SIZE}]"
    assert header.team and header[-4:] == (0, 0, 0, 0)


@pytest.mark.parametrize(
    ("schema_hash", "body", "told"),
    [
        ("other", messages.Refusal({}), "has another model or options: its healmpi speaks another"),
        ("", messages.SchemaRejection("too\nlarge"), "is a hub that refuses: too?large"),
    ],
)
@pytest.mark.parametrize("is_newcomer", [False, True])
def test_a_refusal_ends_a_newcomer_and_warns_an_older_member_once(
    network, caplog, is_newcomer, schema_hash, body, told
):
    network.add(0, [1] if is_newcomer else [])
    stranger = ScriptedPeer(network, 1, schema_hash=schema_hash, team=10**9)
    if is_newcomer:
        with pytest.raises(UsageError) as raised:
            stranger.send(body)
        said = str(raised.value)
    else:
        stranger.send(body)
        stranger.send(body)
        [said] = caplog.messages
    assert said.startswith(f"the peer at 1 {told}")


# Dedicated hubs.


@pytest.fixture
def schema():
    other = Network()
    other.add(0)
    hub = ScriptedPeer(other, 1, schema_hash="")
    hub.send(messages.SchemaRequest(protocol()))
    [reply] = hub.take(messages.SchemaReply)
    return Schema.from_json(reply.schema)


def test_an_empty_hub_asks_for_a_schema_and_rejects_one_beyond_its_limit(network, schema, caplog):
    network.add_hub(0, [1])
    seed = ScriptedPeer(network, 1, schema_hash="any")
    asker = ScriptedPeer(network, 9, listens=False, schema_hash="")
    large = messages.SchemaReply(schema._replace(shapes={"counts": [SIZE + 1]}).as_json())
    for body in (messages.AddressRequest("tunnel"), HELLO, large, large, messages.Refusal({})):
        seed.send(body)
    asker.send(messages.StatusRequest())
    network.run(1.1)
    assert seed.take(messages.SchemaRequest) == [messages.SchemaRequest(protocol())] * 3
    assert seed.take(messages.AddressReply) == [messages.AddressReply("tunnel")]
    assert asker.take(messages.StatusReply) == [messages.StatusReply("[0]", PROTOCOL)]
    assert all(header.team for header, _ in seed.inbox)
    assert seed.take(messages.Refusal)[0].description.items() >= protocol().items()
    assert "the model has 301 values" in seed.take(messages.SchemaRejection)[0].reason
    too_large, other_protocol = caplog.messages
    assert "--max-values is 300" in too_large and "another protocol" in other_protocol
    assert network.members == {}


def test_a_hub_invites_one_peer_every_three_seconds_and_gives_up_after_ten(network, schema):
    network.add_hub(0)
    ScriptedPeer(network, 9, schema_hash="any").send(messages.SchemaReply(schema.as_json()))
    network.run(0.1)
    applicants = [ScriptedPeer(network, 3), ScriptedPeer(network, 2)]
    applicants.append(ScriptedPeer(network, 1, has_finished=True))  # another hub
    for _ in range(14):
        network.run(0.47)
        for applicant in applicants:
            applicant.send(HELLO)
    assert [len(applicant.take(messages.Invitation)) for applicant in applicants] == [0, 3, 0]
    network.run(9.9)
    assert not network.members[0].is_abandoned
    network.run(0.7)
    assert network.members[0].is_abandoned


@pytest.fixture
def hub(network):
    network.add_hub(0)
    network.add(1, [0], listens=False)
    network.until(lambda: network.loops[1].progress > 5, "it trains")
    return network.members[0]


def test_five_seconds_after_its_last_peer_a_hub_founds_a_team_with_that_model(network, hub):
    team = hub.replica.team
    network.close_all()
    network.run(4.5)
    assert hub.replica.team == team
    network.run(1)
    assert hub.replica.team != team
    assert np.array_equal(network.saved(0).fragments[0], network.models[1])
    assert not hub.is_abandoned


@pytest.mark.parametrize(("frozen", "seconds"), [(set(), 0.2), ({1}, 3.1)])
def test_a_stopped_hub_waits_up_to_three_seconds_for_the_versions_of_its_peers(
    network, hub, frozen, seconds
):
    network.frozen = {*frozen}
    begun = network.now
    network.stop(0)
    assert hub.state is MemberState.LEAVING
    network.until(lambda: hub.state is MemberState.CLOSED, "it has left")
    assert (network.now - begun) / S == pytest.approx(seconds, abs=0.35)
