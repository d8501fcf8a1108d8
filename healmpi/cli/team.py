"""The commands `healmpi team create | invite | list | revoke`: a key for each member of a team."""

import argparse
import contextlib
from pathlib import Path

from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import FAULT, VALID, say
from healmpi.plugins.finding import path_of
from healmpi.settings import plural
from healmpi.transport.identity import Role, name_in

ANSWER_TIMEOUT_S = 10.0


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = "Gives each member of a team of healmpi.Peer a key with a name and a role."
    team = commands.add_parser("team", help="give each member its own key", description=text)
    actions = team.add_subparsers(required=True, metavar="ACTION", dest="action")

    text = (
        "Writes the owner's key, which invites and revokes members, and lists them. No running "
        "member needs it."
    )
    create = actions.add_parser("create", help="write the key of a team's owner", description=text)
    create.add_argument("owner", type=path_of, metavar="OWNER_KEY")

    text = (
        "Writes the key of a member, for `key=` and --key. It can join a running team, and several "
        "processes may use it."
    )
    invite = actions.add_parser("invite", help="write the key of a member", description=text)
    invite.add_argument("owner", type=path_of, metavar="OWNER_KEY")
    invite.add_argument("name", metavar="NAME", help="what the status and the logs call the member")
    text = "the new file (default: NAME.key)"
    invite.add_argument("-o", "--out", type=path_of, metavar="FILE", help=text)
    text = "train: a peer or a hub (default); watch: only gets the model; status: only the status"
    invite.add_argument("--role", choices=[*map(str, Role)], default=str(Role.TRAIN), help=text)
    text = "the key expires after so many days (default: never)"
    invite.add_argument("--days", type=float, metavar="N", help=text)

    text = "Lists the keys that OWNER_KEY has written, with their roles and when they expire."
    keys = actions.add_parser("list", help="show the keys and when they expire", description=text)
    keys.add_argument("owner", type=path_of, metavar="OWNER_KEY")

    text = (
        "Makes all keys void that were written for this name so far. It tells a running member, "
        "which tells the others. If one of --at does not confirm that, the exit code is 1."
    )
    revoke = actions.add_parser("revoke", help="shut a member out", description=text)
    revoke.add_argument("owner", type=path_of, metavar="OWNER_KEY")
    revoke.add_argument("name", metavar="NAME")
    text = "HOST:PORT of any other member; during a partition, repeat it for each side"
    revoke.add_argument("--at", required=True, action="append", metavar="ADDRESS", help=text)
    text = "also revoke a name that OWNER_KEY does not list, as when it is from a backup"
    revoke.add_argument("--force", action="store_true", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    actions = {"create": _create, "invite": _invite, "list": _list, "revoke": _revoke}
    return actions[options.action](options)


def _create(options: argparse.Namespace) -> int:
    from healmpi.peer.keys.owner import create_team

    create_team(options.owner)
    print(f"wrote {options.owner}; keep it safe, and give it to no member")
    return VALID


def _invite(options: argparse.Namespace) -> int:
    from healmpi.peer.keys.certificates import NEVER, date_of
    from healmpi.peer.keys.owner import invite

    path = options.out or Path(f"{options.name}.key")
    member = invite(options.owner, options.name, path, Role(options.role), options.days)
    until = "" if member.expires_us == NEVER else f", until {date_of(member.expires_us)}"
    print(f"wrote {path} with the role {member.role}{until}; send it in a safe way, such as scp")
    return VALID


def _list(options: argparse.Namespace) -> int:
    from healmpi.peer.keys.certificates import NEVER, date_of
    from healmpi.peer.keys.keyring import Keyring
    from healmpi.peer.keys.owner import read_owner

    keyring = Keyring(read_owner(options.owner))
    rows = [("name", "role", "written", "expires", "state")]
    for key in sorted(keyring.key.invited, key=lambda key: (key.name, key.issued_us)):
        expires = "never" if key.expires_us == NEVER else date_of(key.expires_us)
        state = "valid"
        if keyring.why_void(key):
            state = "revoked" if keyring.revocation_of(key) else "expired"
        rows.append((key.name, key.role, date_of(key.issued_us), expires, state))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(map(str.ljust, row, widths, strict=True)).rstrip())
    return VALID


def _revoke(options: argparse.Namespace) -> int:
    from healmpi.peer.keys.owner import revoke
    from healmpi.peer.transport.tcp import address_in

    for address in options.at:
        address_in("--at", address)
    until_us = revoke(options.owner, options.name, options.force)
    confirmed = [_tell(options.owner, options.name, until_us, address) for address in options.at]
    return VALID if all(confirmed) else FAULT


def _tell(owner: Path, name: str, until_us: int, address: str) -> bool:
    """Any connection passes on revocations before its first message, so an answer confirms them."""
    from healmpi.peer.keys.certificates import date_of
    from healmpi.peer.status import Inquiry

    try:
        with contextlib.closing(Inquiry(address, owner)) as inquiry:
            status = inquiry.ask(ANSWER_TIMEOUT_S)
    except ConnectionError as error:
        say(f"{error}. The team may not know of the revocation; repeat this with another member")
        return False
    keys_us = [
        member["key_issued_us"] or 0 for member in status["members"] if member["name"] == name
    ]
    if max(keys_us, default=0) > until_us:
        say(
            f"{name} is still in: its key was written on {date_of(max(keys_us))}, which has not come "
            "by this machine's clock. Correct the clock, or use the owner's file that has written it"
        )
        return False
    if name_in(status["address"]) == name:
        say(f"{name} itself answers at {address}; repeat this with another member")
        return False
    others = [member for member in status["members"] if member["name"] != name]
    told = plural(max(0, len(others) - 1), "other member")
    print(f"{status['address']} has shut out {name}, and tells {told}")
    if others and not any(member["has_checkpoint"] for member in others):
        print("no member keeps a checkpoint, so repeat this after a restart of all")
    return True
