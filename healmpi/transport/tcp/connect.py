"""Connects the ranks of `--hosts` to each other (job.py).

All are started with the same list of addresses. Each takes the first one on which it can listen, and
the position in the list is its rank. The lowest rank writes a random key into the results folder
(notes.py), and removes it when all have connected with it (links.py).

A dead rank that is started again begins in the same way, but the running ranks answer it through the
folder (returns.py). They then connect anew, with it and with a new key.
"""

import contextlib
import hashlib
import os
import secrets
import socket
import time
from collections import Counter
from collections.abc import Collection, Iterable
from pathlib import Path

from healmpi.settings import UsageError
from healmpi.transport.tcp import notes
from healmpi.transport.tcp.address import PORT, PORTS, Address
from healmpi.transport.tcp.borrowed import RESEND_S
from healmpi.transport.tcp.connections import Connections
from healmpi.transport.tcp.job import TcpJob
from healmpi.transport.tcp.key import KEY_BYTES
from healmpi.transport.tcp.links import Links
from healmpi.transport.tcp.probe import Probe, family_of
from healmpi.transport.tcp.returns import Facts, Returns

LARGEST_BYTES = 2**35
"""Limit of a message: a model of eight billion float32."""

REJOIN_S = 600.0
"""Maximum wait of a rank that was started again, once the running ranks have noticed it."""

LOOK_S = 0.05
"""Time between two looks at the folder."""

PROBE_S = 0.25
"""Time between two greetings of the ranks that are missing, and two probes of their ports."""


def addresses(text: str) -> list[Address]:
    """Parse the list: HOST or HOST:PORT, separated by commas. Raises UsageError.

    Without a port, a host's first rank takes PORT, and its next ranks take the next ports.
    """
    found, seen = list[Address](), Counter[str]()
    for entry in text.split(","):
        if (written := Address.parse(entry, -1)) is None:
            allowed = "expected HOST or HOST:PORT for each rank, separated by commas"
            raise UsageError("--hosts", text, f"{allowed}, but one entry is {entry!r}")
        name, port = written
        found.append(Address(name, PORT + seen[name] if port < 0 else port))
        seen[name] += 1
        if found[-1].port not in PORTS:
            allowed = "the number after a colon is a port, from 1024 to 65535"
            raise UsageError("--hosts", text, f"{allowed}; for several ranks, repeat the host")
    if len(set(found)) < len(found):
        raise UsageError("--hosts", text, "each rank needs a port of its own")
    return found


class NotAdmitted(UsageError):
    """The running ranks go on without this one."""


class Seat:
    """The rank and the port of this process, which it keeps when the ranks connect anew.

    - text: the value of `--hosts`
    - silent_s: maximum wait for the others now, and maximum silence of a connection later
    - facts: what this process was started with

    - members: the ranks that connect next
    - survivors: those of them that were running before; empty if none were, or this one was not

    Its methods raise UsageError.
    """

    def __init__(self, text: str, key_file: Path, silent_s: float, facts: Facts):
        self._text, self.silent_s, self.facts = text, silent_s, facts
        self.files, self.hosts = notes.Notes(key_file), addresses(text)
        self.places = self._resolved()
        self.rank, self.listener = self._listen()
        self.members, self.survivors = {*range(len(self.hosts))}, set[int]()
        self.returns = Returns(self.files, self.places)

    def refusal(self, why: str) -> UsageError:
        return UsageError("--hosts", self._text, why)

    def named(self, ranks: Iterable[int]) -> str:
        return ", ".join(f"rank {rank} on {self.hosts[rank].name}" for rank in ranks)

    def _resolved(self) -> list[Address]:
        found, here = list[Address](), socket.gethostname()
        for host in self.hosts:
            if (place := host.resolved()) is None:
                raise self.refusal(f"the host {host.name} is not known on {here}")
            found.append(place)
        local = [place.ip.is_loopback for place in found]
        if any(local) and not all(local):
            rank = local.index(True)
            what = f"{self.hosts[rank].name} means {found[rank].name} on {here}"
            raise self.refusal(f"{what}, which other hosts cannot reach; use its network address")
        if len({*found}) < len(found):
            raise self.refusal("each rank needs a port of its own")
        return found

    def _listen(self) -> tuple[int, socket.socket]:
        """Listen on the first address that belongs to this host and is free."""
        for rank, place in enumerate(self.places):
            with contextlib.suppress(OSError):
                family = family_of(place)
                return rank, socket.create_server(place, family=family, backlog=socket.SOMAXCONN)
        raise self.refusal(
            f"none of these addresses belongs to {socket.gethostname()}, or their ports are in "
            "use; start the command once for each entry, on the host of that entry"
        )

    def connect(self) -> TcpJob:
        """Wait until all members are connected."""
        with contextlib.ExitStack() as undo:
            if not self.survivors:  # those try again, see `turn_away`
                undo.callback(self._release)
            with contextlib.closing(_Start(self)) as start:
                connections = start.connected()
            undo.pop_all()
        return TcpJob(connections, self.returns, self._release)

    def _release(self) -> None:
        self.returns.close()
        self.listener.close()

    def share_facts(self, job: TcpJob) -> None:
        """On all ranks together: learn what each was started with, since any may have to decide."""
        mine = {**self.returns.started_with, self.rank: dict(self.facts)}
        for known, needs_all in job.allgather((mine, self.returns.needs_all)):
            self.returns.started_with |= known
            self.returns.needs_all |= needs_all

    def admit(self, job: TcpJob) -> None:
        """On all live ranks together: disconnect, to connect next with the ranks that are back."""
        found = dict(job.allgather((self.rank, (self.returns.back, self.returns.needs_all))))
        self.survivors, (back, self.returns.needs_all) = {*found}, found[min(found)]
        members = sorted(self.survivors | back)
        for rank in back if self.rank == min(found) else ():
            self.returns.answer(rank, {"members": members})
        self._regroup(job, members)

    def turn_away(self, job: TcpJob | None) -> bool:
        """Disconnect, to connect next without the ranks that came back, if that can help."""
        if not self.survivors or self.members == self.survivors or self.returns.needs_all:
            return False
        self._regroup(job, self.survivors)
        return True

    def _regroup(self, job: TcpJob | None, members: Collection[int]) -> None:
        if job is not None:
            job.connections.close()
        self.members, self.returns.back = {*members}, set()


class _Start:
    """The state of a rank until all members are connected. Its methods raise UsageError."""

    def __init__(self, seat: Seat):
        self._seat, self._files, self._rank = seat, seat.files, seat.rank
        self._deadline = time.monotonic() + seat.silent_s
        self._probes = [Probe(place) for place in seat.places]
        self._seen_open: set[int] = set()
        self._seen_waiting: set[int] = set()
        self._key = self._own_key = ""
        self._is_new, self._has_asked = not seat.survivors, False
        self._away: list[int] | None = None  # for whom the running ranks wait; None: no answer
        self._connections: Connections | None = None

    def connected(self) -> Connections:
        if self._is_new:
            notes.remove(self._files.answer(self._rank))
        looked_at = probed_at = 0.0
        while True:
            now = time.monotonic()
            if now > looked_at + LOOK_S:
                looked_at = now
                self._look_at_folder()
            if now > probed_at + PROBE_S:
                probed_at = now
                self._call()
            if (connections := self._connections) is None:
                time.sleep(LOOK_S)
            else:
                connections.wait(LOOK_S / 5)
                connections.poll()
                if not self._missing():
                    connections.begin()
                    self._connections = None
                    return connections
            if now > self._deadline:
                raise self._why_not()

    def close(self) -> None:
        self._disconnect()
        for probe in self._probes:
            probe.close()
        notes.remove(self._files.request(self._rank), self._files.answer(self._rank))
        if self._own_key:
            notes.remove(self._files.key(self._rank))

    # The folder.

    def _look_at_folder(self) -> None:
        first = min(self._seat.members)
        if first == self._rank and not self._own_key:
            self._write_key()
        if self._is_new and not self._has_asked:
            with contextlib.suppress(OSError):  # the first rank may not have made the folder yet
                notes.write(self._files.request(self._rank), dict(self._seat.facts))
                self._has_asked = True
        if self._is_new and self._read_answer():
            return
        found = {} if self._own_key else notes.read(self._files.key(first)) or {}
        is_ours = found.get("absent") == self._absent()
        key = self._own_key or (str(found.get("key")) if is_ours else "")
        if key and key != self._key:  # the one before was left behind by a process that has died
            self._use(key)

    def _absent(self) -> list[int]:
        return sorted({*range(len(self._seat.hosts))} - self._seat.members)

    def _write_key(self) -> None:
        path, key = self._files.key(self._rank), secrets.token_hex(KEY_BYTES)
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            notes.write(path, {"key": key, "absent": self._absent()})
        except OSError as error:
            notes.read(path)  # it may be another user's
            allowed = f"expected a folder that can be written ({error.strerror})"
            raise UsageError("-o", str(path.parent), allowed) from None
        self._own_key = key
        notes.read(path)  # some file systems ignore the mode, or change the owner

    def _read_answer(self) -> bool:
        """Follow what running ranks say. Returns whether the members are now known."""
        seat = self._seat
        match notes.read(self._files.answer(self._rank)):
            case {"refused": str(why)}:
                raise NotAdmitted(
                    f"rank {self._rank} cannot join the run, which goes on without it: {why}"
                )
            case {"waits": [*away]}:
                if self._away is None:
                    self._deadline = time.monotonic() + REJOIN_S
                self._away = [rank for rank in range(len(seat.hosts)) if rank in away]
            case {"members": [*members]}:
                if members != sorted(seat.members):
                    self._disconnect()
                    self._own_key = ""
                seat.members &= {*members}
                self._is_new, self._away = False, None
                self._deadline = time.monotonic() + seat.silent_s
                return True
        return False

    # The other ranks.

    def _use(self, key: str) -> None:
        self._disconnect()
        seat, self._key = self._seat, key
        # After an outage, a connection stays silent until TCP tries again.
        silent_s = seat.silent_s + RESEND_S
        links = Links[Address](
            seat.places[self._rank], key.encode(), silent_s, LARGEST_BYTES, seat.listener
        )
        self._connections = Connections(links, self._rank, seat.places, seat.members, seat.silent_s)
        self._connections.greet(self._greeting())

    def _disconnect(self) -> None:
        if self._connections is not None:
            self._connections.close()
        self._connections, self._key = None, ""

    def _greeting(self) -> bytes:
        return hashlib.sha256(repr(self._seat.hosts).encode()).digest()[:8]

    def _missing(self) -> list[int]:
        if self._connections is None:
            return sorted(self._seat.members - {self._rank})
        missing = self._connections.missing()
        self._check_lists(self._seat.members - {*missing})  # these will learn of it too
        return missing

    def _check_lists(self, ranks: Collection[int]) -> None:
        for rank, greeting in self._connections.greetings.items() if self._connections else ():
            if rank in ranks and greeting != self._greeting():
                other = f"{self._seat.hosts[rank].name} has another list"
                raise self._seat.refusal(f"expected the same on all hosts, but {other}")

    def _call(self) -> None:
        """Greet the missing ranks, and note what explains it if they stay away."""
        if self._connections is not None:
            self._connections.greet(self._greeting())
        missing = self._missing()
        self._seen_open |= {rank for rank in missing if self._probes[rank].poll().is_open}
        self._seen_waiting |= {one for one in missing if os.path.lexists(self._files.request(one))}
        if self._away is not None and not any(self._probes[rank].is_open for rank in missing):
            self._deadline = min(self._deadline, time.monotonic() + PROBE_S)

    def _why_not(self) -> UsageError:
        seat, missing, within = self._seat, self._missing(), f"within {self._seat.silent_s:g} s"
        if self._away is not None:
            why = "it has ended in the meantime, or cannot take back dead ranks"
            if self._away:
                why = f"it needs all its ranks for that, so start {seat.named(self._away)} too"
            return NotAdmitted(f"rank {self._rank} could not join the run: {why}")
        self._check_lists(seat.members)
        # Ranks that were there have given up for the same reason as this one.
        greeted = self._connections.greetings if self._connections else {}
        first, missing = (
            min(seat.members),
            [one for one in missing if one not in greeted] or missing,
        )
        # Without the right key this rank cannot tell who else is there.
        missing = [first] if first in missing else missing
        running = [rank for rank in missing if rank in self._seen_open - self._seen_waiting]
        if running and first in (self._rank, missing[0]):
            blind = running[0] if first == self._rank else self._rank
            return UsageError(
                "-o",
                str(self._files.folder),
                f"{seat.named([blind])} does not see the files of {seat.named([first])} in this "
                "folder; all ranks need one shared folder, with the same path and the same user. "
                "If their run has begun, a --host-timeout longer than its cycles is needed to join",
            )
        if (rank := missing[0]) < self._rank and rank not in self._seen_open:
            error = self._probes[rank].error
            return seat.refusal(
                f"{seat.named([rank])}, port {seat.hosts[rank].port}, cannot be reached from "
                f"{socket.gethostname()} {within} ({os.strerror(error) if error else 'no answer'}); "
                "check that it was started and that no firewall blocks the port, or raise "
                "--host-timeout"
            )
        return seat.refusal(
            f"{seat.named(missing)} did not connect {within}; start the same command on every "
            "host, or raise --host-timeout"
        )
