"""Anchors the root of a ledger in a contract of an Ethereum chain. Needs the extra `anchor`.

The contract stores when each root was first given to it. After that time nobody can change, add or
remove a record without changing the root. The chain needs the London upgrade.

A contract that was not created with `contract.CREATION` may report a false time.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from eth_account import Account
from web3 import HTTPProvider, Web3
from web3.middleware import SignAndSendRawMiddlewareBuilder

from healmpi.ledger import contract
from healmpi.ledger.blocks import Cid
from healmpi.ledger.records import read_key_file
from healmpi.network import urls
from healmpi.settings import UsageError, as_text, error_text

TIMEOUT_S, MINED_S = 30, 300
"""Longest wait for an answer of the chain's node, and for a transaction to be in a block."""


class ChainError(OSError):
    """The node of the chain cannot be reached, or has rejected a request."""


def _first_cause(error: BaseException) -> BaseException:
    """The error of the operating system behind an error, if there is one. It names no URL."""
    cause: BaseException | None = error
    while cause is not None and not (isinstance(cause, OSError) and cause.strerror):
        cause = cause.__cause__ or cause.__context__
    return cause or error


class Chain:
    """A connection to the node of a chain, at the URL that the user has named.

    Its methods raise UsageError and ChainError.
    """

    def __init__(self, url: str):
        if not url.startswith(("http://", "https://")):
            allowed = "expected the http:// or https:// URL of an Ethereum node"
            raise UsageError("--rpc", urls.shown(url), allowed)
        provider = HTTPProvider(url, {"timeout": TIMEOUT_S, "allow_redirects": False}, None, None)
        # Otherwise a contract could make web3 fetch a URL of its choice.
        provider.global_ccip_read_enabled = False
        self._web3, self._url = Web3(provider), url

    @contextlib.contextmanager
    def _asking(self) -> Iterator[None]:
        try:
            yield
        except UsageError:
            raise
        except Exception as error:  # web3 and requests have no common base class for their errors
            why = urls.without_secrets(error_text(_first_cause(error)), self._url)
            raise ChainError(f"the request to the chain has failed ({why})") from None

    def _contract(self, address: str) -> Any:
        if not Web3.is_address(address):
            raise UsageError("--contract", address, "expected 0x and 40 hexadecimal digits")
        checked = Web3.to_checksum_address(address)
        code = bytes(self._web3.eth.get_code(checked))
        if not code:
            raise UsageError("--contract", address, "this chain has no contract at that address")
        if code not in (contract.CODE, contract.EARLIER_CODE):
            allowed = "expected a contract that `healmpi ledger anchor` has created"
            why = "this one has other code, so its answers prove nothing"
            raise UsageError("--contract", address, f"{allowed}; {why}")
        return self._web3.eth.contract(checked, abi=contract.ABI)

    def anchored_at(self, address: str, root: Cid) -> int:
        """When the root was anchored, in seconds since 1970; 0: never."""
        with self._asking():
            return int(self._contract(address).functions.anchored_at(root[-32:]).call())

    def anchor(self, key_file: Path, address: str | None, root: Cid) -> str:
        """Anchor a root, and return the address of the contract.

        - key_file: has the private key of the account that pays, in hexadecimal
        - address: None: create a new contract first
        """
        try:
            account = Account.from_key(as_text(read_key_file(key_file)).strip())
        except OSError, ValueError:
            allowed = "expected a readable file with a private key of 64 hexadecimal digits"
            raise UsageError("--key", str(key_file), allowed) from None
        self._web3.middleware_onion.inject(SignAndSendRawMiddlewareBuilder.build(account), layer=0)
        with self._asking():
            if address is None:
                new = self._web3.eth.contract(abi=contract.ABI, bytecode=contract.CREATION)
                address = str(self._send(new.constructor(), account.address)["contractAddress"])
            self._send(self._contract(address).functions.anchor(root[-32:]), account.address)
        return address

    def _send(self, call: Any, sender: str) -> Any:
        sent = call.transact({"from": sender})
        receipt = self._web3.eth.wait_for_transaction_receipt(sent, MINED_S)
        if not receipt["status"]:
            raise ValueError("the transaction was reverted")
        return receipt
