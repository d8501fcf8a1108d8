"""`healmpi key` writes a private file, and a key that people have copied is read or explained."""

import os

import pytest

from healmpi.cli.dispatch import main
from healmpi.settings import UsageError
from healmpi.transport.tcp.key import read_key


def test_keys_are_private_and_differ_and_none_is_overwritten(tmp_path, capsys):
    one, other = tmp_path / "one.key", tmp_path / "other.key"
    assert main(["key", str(one)]) == main(["key", str(other)]) == 0
    secret = read_key(one)
    assert one.stat().st_mode & 0o777 == 0o600
    assert len(secret) == 32
    assert secret != read_key(other)
    assert main(["key", str(one)]) == main(["key", str(tmp_path / "no" / "folder")]) == 2
    assert read_key(one) == secret
    printed = "".join(capsys.readouterr())
    assert "this one exists" in printed
    assert secret.hex() not in printed


@pytest.mark.parametrize("form", ["{}", "\ufeff{}\r\n", " {}\n\n"])
def test_a_key_that_an_editor_has_saved_is_the_same(tmp_path, form):
    path = tmp_path / "team.key"
    path.write_text(form.format("aB" * 32), encoding="utf-8")
    path.chmod(0o640)
    assert read_key(path) == b"\xab" * 32


@pytest.mark.parametrize(
    ("text", "mode", "told"),
    [("ab" * 31, 0o600, "64 hexadecimal"), ("", 0o600, "64 hex"), ("ab" * 32, 0o644, "chmod 600")],
)
def test_a_short_or_public_key_is_refused(tmp_path, text, mode, told):
    path = tmp_path / "team.key"
    path.write_text(text)
    path.chmod(mode)
    with pytest.raises(UsageError, match=told):
        read_key(path)


def test_a_pipe_is_refused_without_waiting(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(UsageError, match="not a regular file"):
        read_key(tmp_path / "pipe")
