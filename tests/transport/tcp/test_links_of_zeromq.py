"""Links carry whole messages between those who have the key, and nothing readable."""

import contextlib
import random
import socket
import struct
import time
import weakref

import numpy as np
import pytest
import zmq
from support.peer.peers import DEADLINE_S, free_address

from healmpi.transport.connection_state import State
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.framing import HEADER, PIECE_BYTES
from healmpi.transport.tcp.links import Links

LARGEST = 3 * PIECE_BYTES + 5


@pytest.fixture
def opened():
    with contextlib.ExitStack() as stack:

        def open_one(secret=b"secret"):
            address = Address.parse(free_address())
            links = Links(address, secret, 30.0, LARGEST)
            stack.callback(links.close)
            return links, address

        yield open_one


def next_of(links, look):
    deadline = time.monotonic() + DEADLINE_S
    while (found := look()) is None:
        assert time.monotonic() < deadline
        links.wait(0.01)
    return found


def test_messages_arrive_whole_and_in_order_unless_they_are_too_large(opened):
    (sender, _), (receiver, address) = opened(), opened()
    sizes = [0, 1, PIECE_BYTES, LARGEST + 1, PIECE_BYTES + 1, LARGEST, 7]
    messages = [random.Random(size).randbytes(size) for size in sizes]
    for message in messages:
        sender.send(address, message)
    del messages[3]
    assert [bytes(next_of(receiver, receiver.receive)) for _ in messages] == messages
    assert next_of(sender, lambda: next(sender.changes(), None)) == (address, State.UP)


@pytest.mark.parametrize("values", [0, 1, PIECE_BYTES // 4, PIECE_BYTES // 2 + 3])
def test_parts_arrive_as_one_aligned_message(opened, values):
    (sender, _), (receiver, address) = opened(), opened()
    vector = np.arange(values, dtype=np.float32)
    vector.flags.writeable = False
    sender.send(address, (b"head", b"", b"more", vector))
    message = next_of(receiver, receiver.receive)
    assert message == b"headmore" + vector.tobytes()
    assert np.frombuffer(message, np.uint8).ctypes.data % 4 == 0


def test_a_queue_refers_to_a_vector_and_lets_it_go_when_it_is_sent(opened):
    sender, _ = opened()
    address = Address.parse(free_address())
    vector = np.zeros(PIECE_BYTES // 2, np.float32)
    sender.send(address, (b"head", vector))
    vector += 1  # a copy would not show this
    is_held = weakref.finalize(vector, lambda: None)
    del vector
    with contextlib.closing(Links(address, b"secret", 30.0, LARGEST)) as receiver:
        assert (np.frombuffer(next_of(receiver, receiver.receive)[4:], np.float32) == 1).all()
    next_of(sender, lambda: None if is_held.alive else True)


def test_a_small_message_is_framed_as_in_earlier_versions(opened):
    """They can then tell each other that their protocols differ."""
    links, address = opened()
    frame = struct.pack("<QQ", 5, 0) + b"hello"
    for message in (b"hello", (b"hello",)):
        links.send(address, message)
        assert links._inbox.poll(1000 * DEADLINE_S)
        assert links._inbox.recv_multipart()[1:] == [frame]
    links._outgoing[address][0].sender.send(frame)
    assert next_of(links, links.receive) == b"hello"


def test_another_secret_is_refused(opened):
    (stranger, _), (member, _), (receiver, address) = opened(b"other"), opened(), opened()
    stranger.send(address, b"from a stranger")
    assert next_of(stranger, lambda: next(stranger.changes(), None)) == (address, State.REFUSED)
    member.send(address, b"from a member")
    assert bytes(next_of(receiver, receiver.receive)) == b"from a member"


def test_the_public_key_alone_admits_nobody(opened):
    receiver, address = opened()
    with zmq.Context() as context, context.socket(zmq.DEALER) as caller:
        caller.curve_publickey, caller.curve_secretkey = zmq.curve_keypair()
        caller.curve_serverkey, caller.linger = receiver._public, 0
        with caller.get_monitor_socket(zmq.EVENT_HANDSHAKE_FAILED_AUTH) as monitor:
            caller.connect(f"tcp://{address}")
            with contextlib.suppress(zmq.Again):
                caller.send(HEADER.pack(1) + b"x", zmq.NOBLOCK)
            assert monitor.poll(1000 * DEADLINE_S)
            caller.disable_monitor()
    assert receiver.receive() is None


def test_the_wire_does_not_show_a_message(opened):
    (sender, _), (receiver, address) = opened(), opened()
    seen = bytearray()
    with socket.create_server(("127.0.0.1", 0)) as relay:
        sender.send(Address(*relay.getsockname()), b"a secret model" * 10)
        with relay.accept()[0] as near, socket.create_connection(tuple(address)) as far:

            def pass_on():
                for source, target in ((near, far), (far, near)):
                    with contextlib.suppress(BlockingIOError):
                        data = source.recv(2**16, socket.MSG_DONTWAIT)
                        seen.extend(data)
                        target.sendall(data)
                return receiver.receive()

            assert bytes(next_of(receiver, pass_on)) == b"a secret model" * 10
    assert b"CURVE" in seen
    assert b"secret model" not in seen
