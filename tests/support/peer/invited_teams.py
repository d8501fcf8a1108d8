"""Teams on loopback in which each member has its own key, and cables between them that can be cut."""

import contextlib
import select
import socket
import threading

from support.peer.peers import DEADLINE_S, QUICK, Team

from healmpi.cli.dispatch import main
from healmpi.peer.keys.owner import create_team, invite
from healmpi.peer.status import Inquiry
from healmpi.transport.identity import Role
from healmpi.transport.tcp.address import Address

NAMES = "ada", "ben", "cleo", "dan", "eve"


class InvitedTeam(Team):
    """Peer 0 is ada, and so on. Each is invited when its key is first needed."""

    def __init__(self, folder, options=QUICK):
        super().__init__(folder, options)
        self.folder = folder
        self.owner = folder / "owner.key"
        create_team(self.owner)

    def key_of(self, name, role="train", days=None):
        path = self.folder / f"{name}.key"
        if not path.exists():
            invite(self.owner, name, path, Role(role), days)
        return path

    def add(self, number, through=(), model=None, role="train", **arguments):
        if "key" not in arguments:
            arguments["key"] = self.key_of(NAMES[number], role)
        if role != "train":
            arguments.setdefault("listen", None)
        return super().add(number, through, model, **arguments)

    def revoke(self, name, at):
        """Returns the exit code."""
        return main(["team", "revoke", str(self.owner), name, "--at", self.addresses[at]])

    def ask(self, number, key=None):
        key = key or self.key_of("board", "status")
        with contextlib.closing(Inquiry(self.addresses[number], key)) as inquiry:
            return inquiry.ask(DEADLINE_S)

    def names_seen_by(self, number):
        return [address.partition("@")[0] for address in self.peers[number].members]


class Cable(contextlib.AbstractContextManager):
    """Forwards connections from its `address` to a member, and drops all bytes while `is_cut`."""

    def __init__(self, target):
        self._target = Address.parse(target)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = str(Address(*self._listener.getsockname()))
        self.is_cut = False
        self._is_closed = False
        self._other_ends = {}
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def __exit__(self, *error):
        self._is_closed = True
        self._thread.join()
        for end in self._listener, *self._other_ends:
            end.close()

    def _run(self):
        while not self._is_closed:
            ends = {end.fileno(): end for end in (self._listener, *self._other_ends)}
            poller = select.poll()
            for file in ends:
                poller.register(file, select.POLLIN)
            for file, _ in poller.poll(100):
                if ends[file] is self._listener:
                    self._accept()
                elif ends[file] in self._other_ends:
                    self._forward(ends[file])

    def _accept(self):
        near, _ = self._listener.accept()
        try:
            far = socket.create_connection(self._target, DEADLINE_S)
        except OSError:
            near.close()
            return
        near.settimeout(DEADLINE_S)
        self._other_ends |= {near: far, far: near}

    def _forward(self, source):
        with contextlib.suppress(OSError):
            if data := source.recv(2**16):
                if not self.is_cut:
                    self._other_ends[source].sendall(data)
                return
        other = self._other_ends.pop(source)
        del self._other_ends[other]
        source.close()
        other.close()
