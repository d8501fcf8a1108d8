"""Teams of healmpi.Peer in this process, on loopback, with models whose progress can be counted."""

import collections
import contextlib
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import torch

import healmpi
from healmpi.peer.stages.numbering import forget
from healmpi.transport.tcp.key import write_key

QUICK = {"learner.local_steps": 2, "clock.period_s": 0.1}

DEADLINE_S = 90

HELD_PORTS = 32
_holders = collections.deque()


def free_address():
    """An address that refuses calls until a server with SO_REUSEADDR listens at it.

    A bound socket holds each of the latest ports, so that the system gives it to no other program.
    """
    if len(_holders) >= HELD_PORTS:
        socket.close(_holders.popleft())
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    host, port = holder.getsockname()
    _holders.append(holder.detach())
    return f"{host}:{port}"


def without_summary(text):
    """What peers have printed beside the lines that end a training."""
    return re.sub(r"healmpi: the training has ended at .*\n(healmpi:   .*\n)+", "", text)


class Tally(torch.nn.Module):
    """Each peer raises its own entry of `counts`, so a model shows whose steps it contains."""

    def __init__(self, size=300, start=0.0):
        super().__init__()
        self.counts = torch.nn.Parameter(torch.full((size,), start))


class Team(contextlib.ExitStack):
    """Peers that leave at the end of `with`.

    - peers, models: by the number of the peer; those that have left are removed from `peers`
    """

    def __init__(self, folder, options=QUICK):
        super().__init__()
        self.key, self.options = folder / "team.key", options
        write_key(self.key)
        self.peers, self.models = {}, {}
        self.addresses = collections.defaultdict(free_address)

    def __exit__(self, *error):
        """The founder and other processes go last: a peer would wait seconds for a lost leader."""
        for number in self.peers:
            self.callback(self.remove, number)
        return super().__exit__(*error)

    def add(self, number, through=(), model=None, **arguments):
        """Start a peer. through: the numbers of the peers that it names in `join`."""
        forget()  # each is a new process
        listen = self.addresses[number]
        join = [self.addresses[one] for one in through]
        model = Tally() if model is None else model
        arguments = {"key": self.key, "options": self.options, "timeout": DEADLINE_S} | arguments
        self.peers[number] = healmpi.Peer(model, **{"listen": listen, "join": join} | arguments)
        self.models[number] = model
        return self.peers[number]

    def remove(self, number):
        """Let a peer leave at once."""
        self.peers.pop(number).__exit__(Exception, None, None)

    def until(self, condition, learns=True):
        """Let all peers make steps until the condition holds."""
        deadline = time.monotonic() + DEADLINE_S
        while not condition():
            assert time.monotonic() < deadline, "the condition did not come true"
            for number, peer in self.peers.items():
                if learns and isinstance(self.models[number], Tally):
                    self.models[number].counts.data[number] += 1
                peer.step()
            time.sleep(0.01)

    def rounds(self, count, learns=True):
        goal = max(peer.round for peer in self.peers.values()) + count
        self.until(lambda: all(peer.round >= goal for peer in self.peers.values()), learns)

    def until_mixed(self):
        """Go on until each peer has taken in new steps of all others."""
        numbers = [*self.peers]
        most = torch.stack([self.models[one].counts.detach() for one in numbers]).amax(0) + 1
        self.until(lambda: all((self.models[one].counts > most)[numbers].all() for one in numbers))

    def finish(self):
        """Close all peers at the same time."""
        with ThreadPoolExecutor(len(self.peers)) as pool:
            [*pool.map(healmpi.Peer.close, self.peers.values())]
