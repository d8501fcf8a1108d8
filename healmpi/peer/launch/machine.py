"""Founds a team or reads its file, and chooses the settings of this machine's peers."""

import os
import re
import socket
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.peer.launch import addresses
from healmpi.peer.launch.command_file import command_of
from healmpi.peer.launch.settings import Launch
from healmpi.peer.launch.team_file import TeamFile, create_team_file, read_team_file
from healmpi.peer.transport.tcp import address_in
from healmpi.settings import UsageError
from healmpi.transport.tcp.address import PORT, PORTS, Address

OTHER_PORT = (
    "If a peer of this team has it, start several with --local-peers instead; otherwise choose "
    "another with --listen HOST:PORT"
)
FREE_THE_PORT = (
    "The team's file has this address. End the program that has it, which may be an earlier "
    "launch, or add a second peer on this machine with --listen HOST:PORT and its own --checkpoint"
)


class Wishes(NamedTuple):
    """The options of `healmpi launch`. defaults: further arguments of Peer."""

    script: list[str]
    resumes: bool
    team: Path
    listen: str | None
    advertise: str | None
    dials_out: bool
    local_peers: int
    checkpoint: Path | None
    options: Path | None
    defaults: dict[str, Any]


class Machine:
    """This machine's part in a team. Making it writes the file of a new team. Raises UsageError.

    - is_new: it has written that file
    - folder: has a checkpoint folder for each peer
    - numbers: of its peers
    """

    def __init__(self, wishes: Wishes):
        self._wishes = wishes
        self._listen = None if wishes.listen is None else address_in("--listen", wishes.listen)
        self._advertise = self._advertised()
        # The tasks of srun on one node are local peers, each with a launcher of its own.
        first = int(os.environ.get("SLURM_LOCALID", 0)) * wishes.local_peers
        self.numbers = range(first, first + wishes.local_peers)
        self.is_new = not os.path.lexists(wishes.team) and self._found()
        self.team = read_team_file(wishes.team, "--team")
        if self._listen is None and not wishes.dials_out:
            self._listen = _own_address(self.team)
        usual_folder = wishes.team.with_name(f"{wishes.team.stem}-{self.team.id}")
        self.folder = wishes.checkpoint or usual_folder
        self._command = command_of(wishes.script, self.team.id, wishes.team, wishes.options)
        self.peers = [*map(self._settings, self.numbers)]

    def check_folders(self) -> None:
        """Raises UsageError if they have the checkpoints of another command."""
        anew = "use `healmpi launch --team NEW.toml`, and copy that file to the other machines"
        if self._wishes.checkpoint:
            anew = "use `healmpi launch --checkpoint NEW_FOLDER`"
        for peer in self.peers:
            peer.check(self.folder / peer.name, sorted(self.folder.glob("*/")), anew)

    def _advertised(self) -> Address | None:
        advertise = self._wishes.advertise
        if self._wishes.dials_out and self._listen:
            raise UsageError("--listen", str(self._listen), "expected it only without --dial-out")
        if advertise is None:
            if self._listen and self._listen.is_in_numbers and self._listen.ip.is_unspecified:
                why = "expected the address under which others reach this machine, or --advertise"
                raise UsageError("--listen", str(self._listen), why)
            return None
        if self._listen is None:
            raise UsageError("--advertise", advertise, "expected it only together with --listen")
        return address_in("--advertise", advertise, self._listen.port)

    def _found(self) -> bool:
        wishes = self._wishes
        if wishes.dials_out:
            why = (
                "it does not exist, and with --dial-out this machine cannot be the first of a team"
            )
            raise UsageError("--team", str(wishes.team), why)
        is_local = wishes.local_peers > 1 and os.environ.get("SLURM_STEP_NUM_NODES", "1") == "1"
        ip = addresses.LOOPBACK if is_local else addresses.own_ip()
        listen = self._listen or Address(ip, PORT)
        for number in self.numbers:
            addresses.check_free(_shifted(listen, number), OTHER_PORT)
        return create_team_file(wishes.team, self._advertise or listen, "--team")

    def _settings(self, number: int) -> Launch:
        wishes, resumes = self._wishes, self._wishes.resumes
        listen = self._listen and _shifted(self._listen, number)
        advertise = self._advertise and _shifted(self._advertise, number)
        is_first = _is_among(advertise or listen, self.team.addresses)
        if listen is not None:
            addresses.check_free(listen, FREE_THE_PORT if is_first else OTHER_PORT)
        name = re.sub(r"[^\w.]+", "-", socket.gethostname()).strip("-")
        if number:
            name = f"{name}-{number}"
        folder = self.folder.absolute()
        return Launch(
            name=name,
            place={
                "listen": listen and str(listen),
                "advertise": advertise and str(advertise),
                "join": [*map(str, self.team.addresses)],
                "key": str(wishes.team.absolute()),
            },
            defaults={
                "checkpoint": str(folder / "{peer}"),
                "log": str(folder / "{peer}.h5"),
                **wishes.defaults,
            },
            options=None if wishes.options is None else str(wishes.options.absolute()),
            is_first=is_first,
            memory=str(folder / f"{name}.members"),
            prefix=f"peer {number}: " if self.numbers.stop > 1 else "",
            training=self._command.training(self.team.key) if is_first and not resumes else 0,
            resumes=resumes,
            command=self._command,
            local_peers=wishes.local_peers,
        )


def _own_address(team: TeamFile) -> Address | None:
    """One of the team's file, or else the one that faces the team. None: there is no route."""
    if own := next(filter(addresses.is_own, team.addresses), None):
        return own
    ip = next(filter(None, map(addresses.ip_towards, team.addresses)), None)
    return None if ip is None else Address(ip, team.addresses[0].port)


def _is_among(own: Address | None, listed: tuple[Address, ...]) -> bool:
    if own is None:
        return False
    return own in listed or (own.resolved() or own) in [address.resolved() for address in listed]


def _shifted(address: Address, number: int) -> Address:
    """The peers of one machine have successive ports."""
    if address.port + number not in PORTS:
        raise UsageError("--listen", str(address), "expected a lower port for so many peers")
    return address._replace(port=address.port + number)
