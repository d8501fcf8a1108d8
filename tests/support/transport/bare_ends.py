"""Ends of a connection that are plain sockets of ZeroMQ, so that they can break healmpi's rules."""

import contextlib
import hashlib
import struct
import time

import zmq
from support.peer.peers import DEADLINE_S
from zmq.utils import z85


def framed(message):
    return struct.pack("<QQ", len(message), 0) + message


class BareEnd(contextlib.ExitStack):
    """Has the CURVE keys that follow from a secret. It never reconnects."""

    def __init__(self, kind, secret, **options):
        super().__init__()
        self.context = self.enter_context(zmq.Context())
        self.socket = self.enter_context(self.context.socket(kind))
        private = z85.encode(hashlib.sha256(b"healmpi curve" + secret).digest())
        self.public = zmq.curve_public(private)
        defaults = {
            "curve_secretkey": private,
            "curve_publickey": self.public,
            "linger": 0,
            "sndhwm": 0,
            "reconnect_ivl": 10**9,
            "rcvtimeo": 1000 * DEADLINE_S,
        }
        for name, value in (defaults | options).items():
            setattr(self.socket, name, value)
        events = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED
        self._monitor = self.enter_context(self.socket.get_monitor_socket(events))
        self.callback(self.socket.disable_monitor)
        self._events = []

    def call(self, address):
        """Returns after CURVE's handshake, or after the connection's end."""
        self.socket.curve_serverkey = self.public
        self.socket.connect(f"tcp://{address}")
        assert self._monitor.poll(1000 * DEADLINE_S)
        return self

    def listen(self, address):
        self.socket.curve_server = True
        self.socket.bind(f"tcp://{address}")
        return self

    def is_disconnected(self):
        while self._monitor.poll(0):
            self._events += struct.unpack_from("=H", self._monitor.recv_multipart()[0])
        return zmq.EVENT_DISCONNECTED in self._events

    def has_message(self):
        return self.socket.poll(0)

    def drain(self):
        """The last frames of the messages that have arrived."""
        frames = []
        while self.has_message():
            frames.append(self.socket.recv_multipart()[-1])
        return frames


class Driven:
    """Links, and all that they have reported. senders: those of the messages."""

    def __init__(self, links, place):
        self.links = links
        self.place = place
        self.reads = True
        self.messages = []
        self.senders = []
        self.changes = []
        self.events = []

    def tick(self):
        while self.reads and (message := self.links.receive()) is not None:
            self.messages.append(bytes(message))
            self.senders.append(self.links.sender)
        self.links._next_hearing = 0  # the tests' patience would put off the next review
        self.changes += self.links.changes()
        self.events += self.links.access_events()

    @property
    def texts(self):
        return [event.text for event in self.events]


def drive(*ends, until):
    deadline = time.monotonic() + DEADLINE_S
    while not until():
        assert time.monotonic() < deadline
        for end in ends:
            end.links.wait(0.002)
            end.tick()
