"""Only healmpi's own contract counts as an anchor, and no message shows the token of a URL."""

from __future__ import annotations

import base64
import http.server
import json
import sys
import threading
import urllib.request

import pytest
from support.clocks.realtime_runs import free_ports
from support.launch import SUPPORT, finish, healmpi, start
from support.runs.drawn import TINY
from support.runs.simulate import execute

from healmpi.cli.dispatch import main
from healmpi.ledger import blocks, contract
from healmpi.ledger.folder import LedgerFolder
from healmpi.network import urls

LIAR = """
@external
@view
def anchored_at(root: bytes32) -> uint256:
    return 1000000000

@external
def anchor(root: bytes32):
    pass
"""

COMPILE = """
import json, sys, vyper
from vyper.compiler.settings import Settings
formats = ["abi", "bytecode", "bytecode_runtime"]
own, liar = sys.argv[1:]
london = {"settings": Settings(evm_version="london"), "no_bytecode_metadata": True}
print(json.dumps({
    "london": vyper.compile_code(own, output_formats=formats, **london),
    "as in 0.1.0": vyper.compile_code(own, output_formats=formats),
    "liar": vyper.compile_code(liar, output_formats=formats),
}))
"""

# One process runs many commands, since web3 takes seconds to import.
COMMANDS = """
import contextlib, io, json, sys
from healmpi.cli.dispatch import main
for words in json.loads(sys.argv[1]):
    with contextlib.redirect_stdout(io.StringIO()) as text, contextlib.redirect_stderr(text):
        code = main(["ledger", *words])
    print(json.dumps([code, " ".join(text.getvalue().split())]))
"""


def ledger(folder, *commands: list[str]) -> list[tuple[int, str]]:
    """Run `healmpi ledger` in a folder. Returns the exit code and output of each command."""
    program = [sys.executable, "-c", COMMANDS, json.dumps(commands)]
    done = finish(start(program, folder, no_proxy="127.0.0.1"), 280)
    assert (done.code, done.err) == (0, "")
    return [tuple(json.loads(line)) for line in done.out.splitlines()]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A folder with the ledger of a.h5."""
    made = tmp_path_factory.mktemp("anchor")
    execute([*TINY, "ledger.kind=log", "run.cycles=2"], made / "a.h5")
    return made


@pytest.fixture(scope="module")
def compiled(folder):
    done = finish(start([sys.executable, "-c", COMPILE, contract.SOURCE, LIAR], folder), 280)
    assert done.code == 0, done.err
    return json.loads(done.out)


def test_the_stored_code_is_that_of_the_source(compiled):
    assert compiled["london"] == {
        "abi": contract.ABI,
        "bytecode": f"0x{contract.CREATION.hex()}",
        "bytecode_runtime": f"0x{contract.CODE.hex()}",
    }
    assert compiled["as in 0.1.0"]["bytecode_runtime"] == f"0x{contract.EARLIER_CODE.hex()}"


def ask(url: str, method: str, *params: object):
    data = json.dumps({"id": 1, "method": method, "params": params}).encode()
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, data) as answer:
        found = json.load(answer)
    assert "result" in found, found
    return found["result"]


def test_a_contract_with_other_code_is_refused_and_an_earlier_one_is_not(folder, compiled):
    server = start([sys.executable, SUPPORT / "ledger/ethereum_chain.py"], folder)
    try:
        url, key = server.stdout.readline().split()
        (folder / "key").write_text(key)
        owner, commands = ask(url, "eth_accounts")[0], []
        for name in ("liar", "as in 0.1.0"):
            creation = {"from": owner, "gas": 10**6, "data": compiled[name]["bytecode"]}
            sent = ask(url, "eth_sendTransaction", creation)
            address = ask(url, "eth_getTransactionReceipt", sent)["contractAddress"]
            common = ["a.h5", "--rpc", url, "--contract", address]
            commands += [["anchor", *common, "--key", "key"], ["verify", *common]]
        *refused, anchored, verified = ledger(folder, *commands)
        transactions = ask(url, "eth_getTransactionCount", owner, "latest")
    finally:
        server.kill()
        finish(server, 60)
    for code, text in refused:
        assert code == 2 and "this one has other code" in text
    assert anchored[0] == verified[0] == 0 and anchored[1].partition("anchor: ")[2] in verified[1]
    assert transactions == 3  # no fee was paid to the liar


@pytest.fixture
def chain(tmp_path):
    """The URL of the oldest chain that the manual names, and the key of an account with money."""
    server = start([sys.executable, SUPPORT / "ledger/ethereum_chain.py", "London"], tmp_path)
    yield server.stdout.readline().split()
    server.kill()
    finish(server, 60)


def test_an_anchored_root_is_found_with_its_first_time(chain, folder, tmp_path):
    url, key = chain
    (tmp_path / "key").write_text(f"{key}\r\n")
    (tmp_path / "poor").write_text("11" * 32)
    honest = str(folder / "a.h5")
    anchor = ["anchor", honest, "--rpc", url, "--key"]
    done = healmpi("ledger", *anchor, "key", cwd=tmp_path, no_proxy="127.0.0.1")
    first = " ".join((done.out + done.err).split())
    assert done.code == 0, first
    address, when = first.partition("contract: ")[2].split(" ", 1)
    execute([*TINY, "ledger.kind=log", "run.cycles=3"], tmp_path / "other.h5")
    # This would overflow the stack under the recursion limit that the Ethereum packages set.
    nested = b"\x81" * 90_000 + b"\x00"
    with LedgerFolder(tmp_path / "other.h5.ledger").log(0).path.open("ab") as file:
        file.write(blocks.section(blocks.cid_of(nested), nested))
    verify = ["verify", "--rpc", url, "--contract", address]
    other, again, verified, no_key, endless_key, no_contract, no_money = ledger(
        tmp_path,
        [*verify, "other.h5"],
        [*anchor, "key", "--contract", address],
        [*verify, honest],
        [*anchor, "none"],
        [*anchor, "/dev/zero"],
        [*anchor, "key", "--contract", "0x" + "12" * 20],
        [*anchor, "poor"],
    )
    assert again == (0, first)
    for (code, text), expected, words in (
        (verified, 0, when),
        (other, 3, "the root is not anchored"),
        (other, 3, "is not a record"),
        (no_key, 2, "a private key of 64 hexadecimal digits"),
        (endless_key, 2, "a private key of 64 hexadecimal digits"),
        (no_contract, 2, "no contract at that address"),
        (no_money, 1, "the request to the chain has failed"),
    ):
        assert code == expected and words in text, text


class Repeating(http.server.BaseHTTPRequestHandler):
    """Refuses each request, in the way that the path names, and repeats all that it was told."""

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        told = f"unknown key {self.path.replace('/', ' ')} {self.headers['Authorization']}"
        error = {"jsonrpc": "2.0", "id": asked["id"], "error": {"code": -32000, "message": told}}
        self.send_response(401 if "status" in self.path else 200, told)
        self.end_headers()
        self.wfile.write((told if "garbage" in self.path else json.dumps(error)).encode())

    def log_message(self, *arguments: object) -> None:
        pass


def with_tokens(port: int, how: str = "v3") -> str:
    return f"http://SECRETuser:SECRET%2Bword@127.0.0.1:{port}/{how}/SECRETpath?key=SECRET%7equery"


def test_no_message_shows_a_token_of_the_url(folder):
    (folder / "poor").write_text("11" * 32)
    address, closed = "0x" + "12" * 20, with_tokens(*free_ports(1))

    def verify(url: str) -> list[str]:
        return ["verify", "a.h5", "--rpc", url, "--contract", address]

    with http.server.HTTPServer(("127.0.0.1", 0), Repeating) as server:
        threading.Thread(target=server.serve_forever).start()
        port = server.server_port
        cases = [
            (verify(closed), 1, "Connection refused"),
            (verify(with_tokens(port, "status")), 1, "401"),
            (verify(with_tokens(port, "garbage")), 1, "has failed"),
            (verify(with_tokens(port)), 1, "unknown key"),
            (["anchor", "a.h5", "--rpc", with_tokens(port), "--key", "poor"], 1, "unknown key"),
            (verify(with_tokens(99999)), 1, "has failed"),
            (verify(closed.replace("http", "wss")), 2, "'wss://...@127.0.0.1:"),
            (verify(closed.removeprefix("http://")), 2, "expected the http://"),
            (["verify", "a.h5", closed], 2, "unrecognized arguments"),
            (["verify", closed], 2, "FOLDER"),
            (["verify", "a.h5", "--rpc", closed, "--contract", closed], 2, "--contract"),
        ]
        try:
            found = ledger(folder, *(words for words, _, _ in cases))
        finally:
            server.shutdown()
    login = base64.b64encode(b"SECRETuser:SECRET+word").decode()
    for (code, text), (_, expected, words) in zip(found, cases, strict=True):
        assert code == expected and words in text, text
        assert "SECRET" not in text and login not in text, text


def test_the_hint_to_install_web3_shows_no_token(capsys, monkeypatch):
    monkeypatch.setitem(sys.modules, "web3", None)
    code = main(["ledger", "anchor", "a.h5", "--key", "key", "--rpc", with_tokens(*free_ports(1))])
    text = capsys.readouterr().err
    assert code == 2 and "needs the package web3" in text and "SECRET" not in text


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("http://[::1]:8545/", "http://[::1]:8545"),
        ("https://node.example/v3/token", "https://node.example/..."),
        ("https://node.example?key=token", "https://node.example/..."),
        ("https://me:to@ken@node.example", "https://...@node.example"),
        ("https://me:to/ken@node.example", "https://..."),
        ("token", "..."),
    ],
)
def test_only_the_scheme_and_the_host_of_a_url_are_shown(url, shown):
    assert urls.shown(url) == shown
