"""The file of `healmpi launch`, as people copy, edit and damage it."""

import re
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.peer.peers import free_address

from healmpi.cli.dispatch import main
from healmpi.peer.launch.team_file import create_team_file, read_team_file
from healmpi.peer.transport.authentication import open_key
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.key import write_key

FIRST = Address("127.0.0.1", 7460)


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "team.toml"
    assert create_team_file(path, FIRST, "--team")
    return path


def key_in(file):
    return re.search('key = "(.*)"', file.read_text())[1]


def test_it_is_private_and_serves_as_a_key(file):
    assert file.stat().st_mode & 0o777 == 0o600
    assert open_key(file) == bytes.fromhex(key_in(file))
    assert key_in(file) not in repr(read_team_file(file, "--team"))


def test_of_launchers_that_start_together_one_writes_it(tmp_path):
    with ThreadPoolExecutor(8) as pool:
        create = lambda _: create_team_file(tmp_path / "team.toml", FIRST, "--team")  # noqa: E731
        assert sum(pool.map(create, range(8))) == 1
    assert [path.name for path in tmp_path.iterdir()] == ["team.toml"]


def test_an_editor_may_change_its_form_and_add_an_address(file):
    key = key_in(file)
    text = file.read_text().replace('7460"]', '7460", "[::1]:7461", "beta"]')
    file.write_bytes(text.replace("\n", " \r\n").encode("utf-8-sig"))
    team = read_team_file(file, "--team")
    assert team == (bytes.fromhex(key), (FIRST, ("::1", 7461), ("beta", 7460)))


def flip_a_digit(text):
    return re.sub('key = "(.)', lambda found: f'key = "{"01"[found[1] == "0"]}', text)


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        (flip_a_digit, r"damaged \(its key does not fit its id\); copy it again"),
        (lambda text: text[:-40], "damaged"),
        (lambda text: text[: text.index("addresses")], "does not have the expected lines"),
        (lambda text: text.replace(":7460", ":80"), "its addresses are not a list such as"),
        (lambda text: text.replace("version = 1", "version = 2"), "a later healmpi"),
        (lambda text: text.encode("utf-16"), "UTF-16"),
        (lambda text: text + 10**6 * "#", "more than 65,536 bytes"),
        (lambda text: "", "another kind of file"),
        (lambda text: "[run]\nnodes = 4\n", "another kind of file"),
    ],
)
def test_a_damaged_or_foreign_file_gets_a_sentence_and_stays(file, capsys, damage, cause):
    key = key_in(file)
    data = damage(file.read_text())
    data = data if isinstance(data, bytes) else data.encode()
    file.write_bytes(data)
    assert main(["launch", "--team", str(file), "true"]) == 2
    (sentence,) = capsys.readouterr().err.splitlines()
    assert re.search(cause, sentence) and key[1:20] not in sentence
    assert file.read_bytes() == data


def test_a_file_of_version_1_opens(file):
    key = bytes(range(32))
    lines = 'format = "healmpi-launch"', "version = 1", 'id = "a0e7449e"', f'key = "{key.hex()}"'
    file.write_text("\n".join([*lines, 'addresses = ["127.0.0.1:7460"]']))
    assert read_team_file(file, "--team") == (key, (FIRST,))


def test_a_file_that_all_can_read_and_a_plain_key_are_refused(file, tmp_path, capsys):
    file.chmod(0o644)
    assert main(["launch", "--team", str(file), "true"]) == 2
    assert "all users have access to it (mode 644); use chmod 600" in capsys.readouterr().err
    write_key(tmp_path / "team.key")
    assert main(["launch", "--team", str(tmp_path / "team.key"), "true"]) == 2
    assert "another kind of file" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        ([], "the script is missing"),
        (["absent.py"], "expected a Python file that exists, or a program"),
        (["srun", "python", "train.py"], "srun healmpi launch train.py"),
        (["--local-peers", "0", "true"], "--local-peers = 0 is not allowed"),
        (["--min-peers", "0", "true"], "--min-peers = 0 is not allowed"),
        (["--max-restarts", "-1", "true"], "--max-restarts = -1 is not allowed"),
        (["--timeout", "nan", "true"], "--timeout = nan is not allowed"),
        (["--checkpoint-every", "0", "true"], "--checkpoint-every = 0.0 is not allowed"),
        (["--options", "absent.toml", "true"], "absent.toml"),
        (["--listen", "127.0.0.1:80", "true"], "a port from 1024"),
        (["--listen", "0.0.0.0", "true"], "or --advertise"),
        (["--advertise", "alpha", "true"], "only together with --listen"),
        (["--dial-out", "true"], "cannot be the first of a team"),
        (["--listen", "127.0.0.1:65535", "--local-peers", "2", "true"], "a lower port"),
        (["--listen", "127.0.0.1:65534", "--team", "absent/team.toml", "true"], "can be written"),
    ],
)
def test_bad_input_is_refused_before_a_file_is_written(here, capsys, words, sentence):
    assert main(["launch", *words]) == 2
    assert sentence in capsys.readouterr().err
    assert not [*here.iterdir()]


def test_torchrun_must_come_after_the_launcher(here, monkeypatch, capsys):
    monkeypatch.setenv("TORCHELASTIC_RUN_ID", "none")
    assert main(["launch", "true"]) == 2
    assert "healmpi launch torchrun" in capsys.readouterr().err


def test_a_port_in_use_gets_a_sentence(here, monkeypatch, capsys):
    monkeypatch.setattr("healmpi.peer.launch.addresses.PORT_TIMEOUT_S", 0)
    address = Address.parse(free_address())
    with socket.create_server(address):
        assert main(["launch", "--listen", str(address), "true"]) == 2
        assert f"port {address.port} at 127.0.0.1 is in use" in capsys.readouterr().err
        assert not [*here.iterdir()]
        create_team_file(here / "team.toml", address, "--team")
        assert main(["launch", "true"]) == 2
        assert "may be an earlier launch" in capsys.readouterr().err
