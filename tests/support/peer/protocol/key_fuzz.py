"""Damages key files, and the notes of members with their own keys. peer_fuzz.py calls these functions."""

import contextlib
import tempfile
from pathlib import Path

from healmpi import UsageError
from healmpi.peer.checkpoint.revocations import SavedRevocations
from healmpi.peer.keys.handshake import Note, first_note, introduction_in
from healmpi.peer.keys.keyring import Keyring
from healmpi.peer.keys.owner import create_team, invite, revoke
from healmpi.peer.launch.team_file import create_team_file, read_team_file
from healmpi.peer.transport.authentication import open_key
from healmpi.transport.tcp.address import Address

INSERTED = b"", b"", b"0", b"f", b" ", b"\n", b"\0", b"\xff", b"9" * 5000, b"train", "٣".encode()


def _damaged(data, rng):
    for _ in range(rng.randint(1, 2)):
        place = rng.randrange(len(data) + 1)
        removed = rng.choice((0, 1, 1, 1, 2, 100, len(data)))
        data = data[:place] + rng.choice((*INSERTED, rng.randbytes(1))) + data[place + removed :]
    return data


@contextlib.contextmanager
def _folder_with_keys():
    """It has the keys `owner` and `ada`. Only the owner knows that ben is revoked."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        create_team(folder / "owner")
        invite(folder / "owner", "ada", folder / "ada", days=30)
        revoke(folder / "owner", "ben", force=True)
        yield folder


def key_files(rng, count=300):
    """A damaged key is refused with UsageError, or is the same member of the same team."""
    with _folder_with_keys() as folder:
        for path in folder / "owner", folder / "ada":
            whole = path.read_bytes()
            key = open_key(path).key
            for _ in range(count):
                path.write_bytes(_damaged(whole, rng))
                with contextlib.suppress(UsageError):
                    read = open_key(path).key
                    assert read[:3] == key[:3]
                    assert {*read.revocations} <= {*key.revocations}


def team_files(rng, count=600):
    """A launcher's damaged file has the same key, or is refused without showing that."""
    with tempfile.TemporaryDirectory() as name:
        path = Path(name, "team.toml")
        create_team_file(path, Address("alpha", 7460), "--team")
        whole = path.read_bytes()
        key = open_key(path).hex()
        for _ in range(count):
            path.write_bytes(_damaged(whole, rng))
            try:
                assert read_team_file(path, "--team").key.hex() == key
            except UsageError as error:
                assert key[:16] not in str(error) and key[-16:] not in str(error)


def revocation_files(rng, count=300):
    """A damaged list is refused with UsageError, or has all revocations."""
    with _folder_with_keys() as folder:
        key = open_key(folder / "ada").key
        lines = open_key(folder / "owner").lines
        whole = "\n".join([*lines, "end"]).encode()
        for _ in range(count):
            (folder / f"revoked-{key.team.fingerprint}.txt").write_bytes(_damaged(whole, rng))
            keyring = Keyring(key)
            with contextlib.suppress(UsageError):
                SavedRevocations(keyring, folder, "checkpoint").close()
                assert keyring.lines == lines


def notes(rng, count=600):
    """A damaged note is refused with ValueError, or proves nothing that the whole one does not."""
    with _folder_with_keys() as folder:
        key = open_key(folder / "ada").key
        lines = open_key(folder / "owner").lines
    channel_key = "k" * 40
    note = first_note(Keyring(key), "caller", channel_key, "ada@alpha:7460", 1)
    expected = introduction_in(note, key.team, "caller", channel_key)
    (whole,) = note._replace(refusal="why", revocations=lines).frames
    for _ in range(count):
        keyring = Keyring(key)
        with contextlib.suppress(ValueError):
            read = Note.parse(_damaged(whole, rng))
            assert read.refusal.isprintable()
            keyring.learn(read.revocations)
            assert introduction_in(read, key.team, "caller", channel_key) == expected
        assert keyring.lines in ([], lines)
