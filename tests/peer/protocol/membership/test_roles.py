"""The receiver enforces names and roles, for each kind of message, whatever a sender's program does."""

import contextlib
import random
import typing

import numpy as np
import pytest
from support.launch import wait_until
from support.peer.invited_teams import InvitedTeam
from support.peer.peers import DEADLINE_S
from support.peer.protocol.peer_fuzz import any_of

from healmpi.messages import Message
from healmpi.peer.member_thread import real_environment
from healmpi.peer.protocol import messages
from healmpi.peer.protocol.environment import SMALL
from healmpi.peer.protocol.membership.endpoint import Endpoint
from healmpi.peer.protocol.membership.peer_table import PeerTable
from healmpi.peer.protocol.messages import Envelope, Header
from healmpi.peer.protocol.serializer import deserialize, serialize
from healmpi.peer.round import messages as round_messages
from healmpi.peer.round.heads import WHOLE, Entry
from healmpi.peer.transport.tcp import TcpTransport

VALUES = np.ones(300, np.float32)

WITHOUT_SCHEMA = [messages.SchemaRequest({}), messages.SchemaRejection("why")]
BODIES = [
    *WITHOUT_SCHEMA,
    messages.Hello(7, ["127.0.0.1:7460"], {}),
    messages.HelloReply(7),
    messages.Goodbye({}),
    messages.AddressRequest("a"),
    messages.AddressReply("a"),
    messages.PieceRequest(0),
    messages.Piece(0, VALUES, 0, [], {}, "[0]", "", "[]"),
    messages.Refusal({}),
    messages.SchemaReply("{}"),
    messages.Invitation(),
    messages.ProgressReport("[0]"),
    messages.ProgressRequest("[0]"),
    messages.VersionsRequest("[0]"),
    messages.VersionsReply("[0]", "4"),
    messages.StatusRequest(),
    messages.StatusReply("[0]", "5"),
    messages.RoundMessage(Message(1, 2, 3, 4, 5, VALUES, 6), []),
    *(
        messages.Batch([any_of(kind, random.Random(0))], [])
        for kind in typing.get_args(round_messages.Message)
    ),
]
KINDS = [type(body).__name__ for body in BODIES]


@pytest.fixture
def team(tmp_path):
    with InvitedTeam(tmp_path) as made:
        yield made


class Caller:
    """Sends member 0 what a test says, with a valid key."""

    def __init__(self, team, role):
        transport = TcpTransport(None, [team.addresses[0]], team.key_of("ben", role), 2**20)
        self.transport = team.enter_context(contextlib.closing(transport))
        self.address = transport.address

    def send(self, body, header):
        self.transport.send(self.transport.seeds[0], serialize(Envelope(header, body)), SMALL)

    def answers(self, header):
        """The kinds of all that the member sends until it has handled the messages so far."""
        self.send(messages.AddressRequest("a"), header)
        self.send(messages.StatusRequest(), header)  # each role gets an answer to one of the two
        kinds = set()

        def has_answer():
            for data in filter(None, iter(self.transport.receive, None)):
                kinds.add(type(deserialize(data).body))
            return kinds & {messages.AddressReply, messages.StatusReply}

        wait_until(has_answer, DEADLINE_S, "an answer")
        return kinds


def accepted(team, role, claimed=None):
    """Send each kind of message. Returns those that pass, and the receiver's access log."""
    transport = TcpTransport(team.addresses[0], (), team.key_of("ada"), 2**20)
    team.callback(transport.close)
    endpoint = Endpoint(real_environment(transport), PeerTable(transport))
    caller = Caller(team, role)
    for body in BODIES:
        schema_hash = "" if body in WITHOUT_SCHEMA else "hash"
        caller.send(body, Header(claimed or caller.address, schema_hash, team=5, progress=9))
    caller.send(messages.StatusRequest(), Header(caller.address, "last"))
    envelopes = []

    def has_last():
        caller.transport.receive()
        envelopes.extend(endpoint.receive(0))
        return envelopes and envelopes[-1].header.schema_hash == "last"

    wait_until(has_last, DEADLINE_S, "the last message")
    return envelopes[:-1], endpoint.access_log


def test_no_kind_of_message_is_untried():
    assert {*map(type, BODIES)} == {*typing.get_args(messages.Body)}


@pytest.mark.parametrize(
    ("role", "kinds"),
    [
        ("train", KINDS),
        ("watch", ["Hello", "AddressRequest", "PieceRequest", "StatusRequest"]),
        ("status", ["StatusRequest"]),
    ],
)
def test_each_role_gets_through_only_with_its_kinds_of_messages(team, role, kinds):
    envelopes, log = accepted(team, role)
    assert [type(body).__name__ for _, body in envelopes] == kinds
    assert log.totals["refused"] == len(BODIES) - len(kinds)
    claims = {(header.team, header.progress) for header, _ in envelopes}
    assert claims == ({(5, 9)} if role == "train" else {(0, 0)})


@pytest.mark.parametrize("role", ["train", "watch", "status"])
@pytest.mark.parametrize("claimed", ["hub@127.0.0.1:7460", "127.0.0.1:7460"])
def test_no_message_gets_through_under_another_name(team, role, claimed, caplog):
    envelopes, log = accepted(team, role, claimed)
    assert envelopes == []
    assert [(entry.who, entry.events) for entry in log.summaries()] == [("ben", len(BODIES))]
    (warning,) = caplog.messages
    assert warning.endswith(f"is refused: it claims to be {claimed}")


@pytest.mark.parametrize(
    ("role", "reads", "writes"), [("train", 1, 1), ("watch", 1, 0), ("status", 0, 0)]
)
def test_only_a_trainer_changes_a_running_team_and_a_status_key_gets_no_model(
    team, role, reads, writes
):
    peer = team.add(0)
    caller = Caller(team, role)
    replica = peer._session._member.replica
    header = Header(caller.address, replica.schema_hash, replica.team)
    head = replica.runner.node.head_of(0)
    move = round_messages.Move(
        0, head.id, 77, 1, (Entry(5, 1, 1),), WHOLE, "none", VALUES.view(np.uint8)
    )
    caller.send(messages.PieceRequest(0), header)
    caller.send(messages.ProgressReport("[1000]"), header)
    caller.send(messages.Batch([move], []), header)
    kinds = caller.answers(header)
    caller.answers(header)  # the round takes its messages at the end of a tick
    team.until(lambda: not writes or peer.global_model().counts.any(), learns=False)
    assert (messages.Piece in kinds) == reads
    assert peer.global_model().counts.any() == writes
    assert (peer.progress >= 1000) == writes
    assert ("ben" in team.names_seen_by(0)) == writes


def test_a_watcher_cannot_keep_out_a_member_by_taking_its_id(team, monkeypatch):
    transport = Caller(team, "train").transport
    table = PeerTable(transport)
    monkeypatch.setattr(transport, "id_of", lambda address: 7)
    table.add_watcher("eve@host~00000000", now=0)
    assert table.add("dan@127.0.0.1:7460", now=0) is table.get(7)
    table.add_watcher("eve@host~00000000", now=0)
    assert (table.name_of(7), table.get(7).only_watches) == ("dan@127.0.0.1:7460", False)
