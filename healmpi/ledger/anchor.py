"""Anchors the root of a ledger in a contract of an Ethereum chain. Needs the extra `anchor`.

The contract stores when each root was first given to it. After that time nobody can change, add or
remove a record without changing the root.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import vyper
from eth_account import Account
from web3 import HTTPProvider, Web3
from web3.middleware import SignAndSendRawMiddlewareBuilder

from healmpi.ledger.blocks import Cid
from healmpi.settings import UsageError, as_text, error_text

CONTRACT = """
anchored_at: public(HashMap[bytes32, uint256])

@external
def anchor(root: bytes32):
    if self.anchored_at[root] == 0:
        self.anchored_at[root] = block.timestamp
"""
"""The contract in Vyper. A root is the SHA-256 in its CID."""

TIMEOUT_S, MINED_S = 30, 300
"""Longest wait for an answer of the chain's node, and for a transaction to be in a block."""


class ChainError(OSError):
    """The node of the chain cannot be reached, or has rejected a request."""


@functools.cache
def _compiled() -> dict[str, Any]:
    return vyper.compile_code(CONTRACT, output_formats=["abi", "bytecode"])


class Chain:
    """A connection to the node of a chain, at the URL that the user has named.

    Its methods raise UsageError and ChainError.
    """

    def __init__(self, url: str):
        if not url.startswith(("http://", "https://")):
            raise UsageError(
                "--rpc", url, "expected the http:// or https:// URL of an Ethereum node"
            )
        provider = HTTPProvider(url, {"timeout": TIMEOUT_S, "allow_redirects": False}, None, None)
        # Otherwise a contract could make web3 fetch a URL of its choice.
        provider.global_ccip_read_enabled = False
        self._web3 = Web3(provider)

    @contextlib.contextmanager
    def _asking(self) -> Iterator[None]:
        try:
            yield
        except UsageError:
            raise
        except Exception as error:  # web3 and requests have no common base class for their errors
            raise ChainError(f"the request to the chain has failed ({error_text(error)})") from None

    def _contract(self, address: str) -> Any:
        if not Web3.is_address(address):
            raise UsageError("--contract", address, "expected 0x and 40 hexadecimal digits")
        checked = Web3.to_checksum_address(address)
        if not self._web3.eth.get_code(checked):
            raise UsageError("--contract", address, "this chain has no contract at that address")
        return self._web3.eth.contract(checked, abi=_compiled()["abi"])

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
            account = Account.from_key(as_text(key_file.read_bytes()).strip())
        except (OSError, ValueError):
            allowed = "expected a readable file with a private key of 64 hexadecimal digits"
            raise UsageError("--key", str(key_file), allowed) from None
        self._web3.middleware_onion.inject(SignAndSendRawMiddlewareBuilder.build(account), layer=0)
        with self._asking():
            if address is None:
                new = self._web3.eth.contract(
                    abi=_compiled()["abi"], bytecode=_compiled()["bytecode"]
                )
                address = str(self._send(new.constructor(), account.address)["contractAddress"])
            self._send(self._contract(address).functions.anchor(root[-32:]), account.address)
        return address

    def _send(self, call: Any, sender: str) -> Any:
        sent = call.transact({"from": sender})
        receipt = self._web3.eth.wait_for_transaction_receipt(sent, MINED_S)
        if not receipt["status"]:
            raise ValueError("the transaction was reverted")
        return receipt
