"""`healmpi team`, and the key files that it writes."""

import os
import shutil
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.peer.peers import free_address

from healmpi import UsageError
from healmpi.cli import team as command
from healmpi.cli.dispatch import main
from healmpi.peer.keys import owner
from healmpi.peer.keys.certificates import MOST_REVOKED
from healmpi.peer.keys.key_file import LARGEST_FILE
from healmpi.peer.transport.authentication import fingerprint_of, open_key
from healmpi.transport.tcp.framing import PIECE_BYTES

OWNER = Path("owner.key")
ADA = Path("ada.key")


def team(arguments):
    return main(["team", *arguments.split()])


@pytest.fixture(autouse=True)
def _owner_and_ada(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert team("create owner.key") == team("invite owner.key ada -o ada.key") == 0


def is_void(path):
    return bool(open_key(OWNER).why_void(open_key(path).key.certificate))


def test_a_key_has_its_role_and_days_and_only_its_user_can_read_it():
    umask = os.umask(0)
    try:
        assert team("invite owner.key ben --role watch --days 2") == 0
    finally:
        os.umask(umask)
    ben = open_key("ben.key").key.certificate
    assert (ben.name, ben.role, open_key(ADA).key.certificate.role) == ("ben", "watch", "train")
    assert (ben.expires_us - ben.issued_us) / 86_400e6 == pytest.approx(2, abs=0.01)
    assert {stat.S_IMODE(path.stat().st_mode) for path in Path().iterdir()} == {0o600}
    assert len({fingerprint_of(open_key(path)) for path in Path().iterdir()}) == 1


def test_no_file_has_the_private_key_of_another():
    for holder, other in (OWNER, ADA), (ADA, OWNER):
        key = open_key(holder).key
        assert key.private_key in holder.read_text()
        assert key.private_key not in other.read_text() + repr(key)


@pytest.mark.skipif(not shutil.which("openssl"), reason="it needs openssl")
def test_openssl_verifies_a_certificate_as_the_manual_describes_it():
    _, certificate, team_line, _ = ADA.read_text().splitlines()
    statement, signature = certificate.rsplit(" ", 1)
    Path("signed").write_text(f"healmpi {team_line} {statement}")
    Path("signature").write_bytes(bytes.fromhex(signature))
    ed25519_prefix = "302a300506032b6570032100"  # of a public key in DER
    Path("public").write_bytes(bytes.fromhex(ed25519_prefix + team_line.split()[1]))
    verify = (
        "pkeyutl -verify -rawin -in signed -sigfile signature -pubin -keyform DER -inkey public"
    )
    assert subprocess.call(["openssl", *verify.split()], timeout=60) == 0


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ("create owner.key", "this one exists"),
        ("invite owner.key ben -o ada.key", "this one exists"),
        ("invite owner.key ben -o missing/ben.key", "No such file"),
        ("invite ada.key ben", "this is the key of ada"),
        ("invite missing.key ben", "No such file"),
        ("invite . ben", "not a regular file"),
        ("invite owner.key ../ben", "1 to 32"),
        ("invite owner.key ben@host", "1 to 32"),
        ("invite owner.key " + "b" * 33, "1 to 32"),
        ("invite owner.key owner", "another name"),
        ("invite owner.key ben --days 0", "more than 0"),
        ("invite owner.key ben --days nan", "more than 0"),
        ("invite owner.key ben --days 1e9", "up to 36500"),
        ("revoke owner.key Ada --at 127.0.0.1:7460", "has invited (ada)"),
        ("revoke owner.key ada --at 127.0.0.1:80", "HOST:PORT"),
        ("revoke ada.key ada --at 127.0.0.1:7460", "this is the key of ada"),
    ],
)
def test_bad_input_gets_a_sentence_and_changes_no_file(arguments, why, capsys):
    before = {path: path.read_bytes() for path in Path().iterdir()}
    assert team(arguments) == 2
    assert why in " ".join(capsys.readouterr().err.split())
    assert {path: path.read_bytes() for path in Path().iterdir()} == before


def test_a_revocation_that_nobody_confirms_fails_but_is_in_later_keys(monkeypatch, capsys):
    monkeypatch.setattr(command, "ANSWER_TIMEOUT_S", 0.01)
    for _ in range(2):
        assert team(f"revoke owner.key ada --at {free_address()}") == 1
        assert "may not know of the revocation" in " ".join(capsys.readouterr().err.split())
    assert team("invite owner.key ben") == 0
    assert "revoked" in open_key("ben.key").why_void(open_key(ADA).key.certificate)


def test_invitations_and_revocations_keep_their_order_if_the_clock_goes_back(monkeypatch):
    monkeypatch.setattr(owner, "now_us", lambda: 5)
    owner.revoke(OWNER, "ada")
    owner.invite(OWNER, "ada", Path("second.key"))
    assert (is_void(ADA), is_void("second.key")) == (True, False)
    owner.revoke(OWNER, "ada")
    assert is_void("second.key")


def test_a_backup_of_the_owners_file_revokes_later_keys_by_force():
    backup = OWNER.read_bytes()
    assert team("invite owner.key ben") == 0
    OWNER.write_bytes(backup.rstrip())
    owner.revoke(OWNER, "ben", force=True)
    assert (is_void(ADA), is_void("ben.key")) == (False, True)


def test_a_backup_that_has_revoked_a_name_also_revokes_its_later_key():
    owner.revoke(OWNER, "ada")
    backup = OWNER.read_bytes()
    assert team("invite owner.key ada -o second.key") == 0
    OWNER.write_bytes(backup)
    owner.revoke(OWNER, "ada")
    assert is_void("second.key")


def test_the_list_has_each_key_with_its_end(monkeypatch, capsys):
    monkeypatch.setattr(owner, "now_us", lambda: 10**15)
    assert team("invite owner.key ben --days 2 --role watch") == team("invite owner.key cleo") == 0
    owner.revoke(OWNER, "ada")
    capsys.readouterr()
    assert team("list owner.key") == 0
    _, ada, ben, cleo = capsys.readouterr().out.splitlines()
    assert ada.endswith("revoked")
    assert ben == "ben   watch  2001-09-09 01:46 UTC  2001-09-11 01:46 UTC  expired"
    assert cleo.split()[-2:] == ["never", "valid"]
    assert team("list ada.key") == 2


def test_invitations_at_the_same_time_are_all_listed():
    names = [f"n{number}" for number in range(20)]
    with ThreadPoolExecutor(8) as pool:
        [*pool.map(lambda name: owner.invite(OWNER, name, Path(name)), names)]
    assert {member.name for member in open_key(OWNER).key.invited} == {"ada", *names}


def test_the_limits_of_a_team_fit_into_a_file_and_a_frame(monkeypatch):
    name = "n" * 32
    assert team(f"invite owner.key {name} --role status --days 36500") == 0
    owner.revoke(OWNER, name)
    *_, invitation, revocation = (len(line) + 2 for line in OWNER.read_text().split("\n\n"))
    assert (owner.MOST_INVITATIONS + 2) * (invitation + revocation) < LARGEST_FILE
    assert (MOST_REVOKED + 10) * revocation < PIECE_BYTES
    monkeypatch.setattr(owner, "MOST_INVITATIONS", 2)
    monkeypatch.setattr(owner, "MOST_REVOKED", 1)
    assert team("invite owner.key ben") == team(f"revoke owner.key ada --at {free_address()}") == 2


# Reading a key.


def test_a_key_opens_as_editors_save_it():
    key = open_key(ADA).key
    ADA.write_text("\ufeff\n" + ADA.read_text().replace("\n", " \r\n\r\n"))
    assert open_key(ADA).key == key


@pytest.mark.parametrize(
    ("damage", "why"),
    [
        (lambda text: text.replace(b"ada train", b"hub train"), "a signature is wrong"),
        (lambda text: text[:-20], "cut off"),
        (lambda text: text[:-65] + b"0" * 64, "private key is not that of its certificate"),
        (lambda text: text.replace(b"key 1", b"key 2"), "a later healmpi"),
        (lambda text: text.decode().encode("utf-16"), "UTF-16"),
        (lambda text: text + b" " * LARGEST_FILE, "more than 2,097,152 bytes"),
    ],
)
def test_a_damaged_key_gets_a_sentence_without_its_secret(damage, why):
    private_key = open_key(ADA).key.private_key
    ADA.write_bytes(damage(ADA.read_bytes()))
    with pytest.raises(UsageError, match=why) as refusal:
        open_key(ADA)
    assert private_key[:16] not in str(refusal.value)


@pytest.mark.parametrize(
    ("path", "mode"), [(OWNER, 0o640), (OWNER, 0o604), (OWNER, 0o620), (ADA, 0o604), (ADA, 0o602)]
)
def test_a_key_that_others_can_open_is_refused(path, mode):
    path.chmod(mode)
    with pytest.raises(UsageError, match="use chmod 600"):
        open_key(path)


def test_a_members_key_opens_as_a_container_mounts_it():
    ADA.chmod(0o440)
    Path("mounted").symlink_to(ADA)
    assert open_key("mounted").key.certificate.name == "ada"
