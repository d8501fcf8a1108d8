"""The addresses, seeds and connections of a TcpTransport, on loopback."""

import contextlib
import re

import pytest
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, free_address

from healmpi import UsageError
from healmpi.peer.protocol.environment import LARGE, SMALL
from healmpi.peer.transport.tcp import TcpTransport
from healmpi.transport.connection_state import State
from healmpi.transport.tcp.key import write_key


@pytest.fixture
def opened(tmp_path):
    path = tmp_path / "team.key"
    write_key(path)

    def open_transport(listen=None, join=(), advertise=None, key=path):
        transport = TcpTransport(listen, join, key, 1000, advertise)
        stack.callback(transport.close)
        return transport

    with contextlib.ExitStack() as stack:
        yield open_transport


def next_message(receiver, sender, changes):
    def poll():
        for transport in sender, receiver:
            transport.wait(0.001)
            changes.extend(transport.changes())
        data = receiver.receive()
        return data is not None and bytes(data)

    return wait_until(poll, DEADLINE_S, "a message")


@pytest.mark.parametrize("names_itself", [False, True])
@pytest.mark.parametrize("names_other", [False, True])
def test_a_peer_may_found_a_team_unless_it_names_only_others(opened, names_itself, names_other):
    own = free_address()
    others = [free_address()] if names_other else []
    transport = opened(own, join=",".join([own, *others] if names_itself else others))
    assert (transport.address, transport.seeds, transport.unknown) == (own, others, [])
    assert transport.has_join == names_other
    assert transport.may_found == (names_itself or not names_other)


def test_a_peer_that_dials_out_is_answered_and_keeps_calling_where_it_was_told(opened):
    bound = free_address()
    advertised = free_address()
    server = opened(bound, advertise=advertised)
    client = opened(join=[bound])
    assert re.fullmatch(r"[\w.-]+~[0-9a-f]{8}", client.address)
    client.rename(bound, server.address)
    assert client.seeds == [advertised]
    changes = []
    client.send(advertised, (b"ques", b"tion"), LARGE)
    assert next_message(server, client, changes) == b"question"
    client.send(advertised, b"more", SMALL)
    assert next_message(server, client, changes) == b"more"
    server.send(client.address, b"answer", SMALL)
    assert next_message(client, server, changes) == b"answer"
    assert (advertised, State.UP) in changes
    client.forget(advertised)
    client.send(advertised, b"again", SMALL)
    assert next_message(server, client, changes) == b"again"


def test_only_proper_addresses_have_ids_and_those_have_31_bits(opened):
    transport = opened()
    ids = {transport.id_of(text) for text in ["n~0123abcd", *(f"n{n}:7460" for n in range(40))]}
    assert len(ids) == 41
    assert max(ids).bit_length() == 31
    for text in "", "n1", "n1:80", "0.0.0.0:7460", "n~123":
        assert transport.id_of(text) is None


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ({"key": None}, "healmpi key"),
        ({"join": 5}, "a list of addresses"),
        ({"join": [5]}, "HOST or HOST:PORT"),
        ({"advertise": "localhost"}, "only together with `listen`"),
    ],
)
def test_bad_arguments_of_a_transport_are_refused(opened, arguments, why):
    with pytest.raises(UsageError, match=why):
        opened(**arguments)


def test_an_advertised_host_gets_the_port_of_listen_and_must_be_specific(opened):
    own = free_address()
    with pytest.raises(UsageError, match="under which the other peers reach this one"):
        opened(own, advertise="0.0.0.0")
    assert opened(own, advertise="localhost").address == own.replace("127.0.0.1", "localhost")


def test_a_seed_is_answered_under_its_advertised_name_before_it_has_answered(opened):
    """Otherwise two members that name each other would wait for each other's address."""
    places = [free_address(), free_address()]
    first, second = (opened(own, join=places, advertise="localhost") for own in places)
    first.send(first.seeds[0], b"who is there?", SMALL)
    assert next_message(second, first, []) == b"who is there?"
    changes = []

    def has_answered():
        changes.extend(first.changes())  # the name is looked up meanwhile
        first.send(second.address, b"reply", SMALL)
        return (second.address, State.UP) in changes

    wait_until(has_answered, DEADLINE_S, "a connection")
    assert next_message(second, first, []) == b"reply"


@pytest.mark.parametrize(("values", "most_bytes"), [(None, 2**28), (2**23, 2**29)])
def test_the_limit_of_a_queue_grows_with_the_model(opened, values, most_bytes):
    transport = opened()
    if values:
        transport.limit_queues(values)
    below, above = free_address(), free_address()
    piece = bytes(2**24)
    for address, extra in (below, -1), (above, 1):
        for _ in range(most_bytes // len(piece) + extra):
            transport.send(address, piece, LARGE)
    assert [*transport.changes()] == [(above, State.LOST)]
    assert [event.who for event in transport.access_events()] == [above]
