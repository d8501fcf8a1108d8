"""The contract that stores when each root was first given to it. A root is the SHA-256 in its CID.

Its code is kept compiled, since it identifies the contract on a chain, and another version of the
compiler gives other code. tests/ledger/test_anchor.py compiles the source again.
"""

SOURCE = """
anchored_at: public(HashMap[bytes32, uint256])

@external
def anchor(root: bytes32):
    if self.anchored_at[root] == 0:
        self.anchored_at[root] = block.timestamp
"""
"""The contract in Vyper."""

CODE = bytes.fromhex(
    "60003560e01c60026003820660011b61009301601e39600051565b63eecdf92781186100885760243610341761008e"
    "576001600435602052600052604060002054610057574260016004356020526000526040600020555b005b63bd4390"
    "ad81186100885760243610341761008e57600160043560205260005260406000205460405260206040f35b60006000"
    "fd5b600080fd00590088001a"
)
"""SOURCE, compiled by Vyper 0.4.3 for London, the oldest version of the EVM that it supports."""

CREATION = bytes.fromhex("61009961000f6000396100996000f3") + CODE
"""The data of the transaction that creates the contract."""

EARLIER_CODE = bytes.fromhex(
    "5f3560e01c60026003820660011b61008501601e395f51565b63eecdf927811861007d57602436103417610081575f"
    "6004356020525f5260405f205461004f57425f6004356020525f5260405f20555b005b63bd4390ad811861007d5760"
    "2436103417610081575f6004356020525f5260405f205460405260206040f35b5f5ffd5b5f80fd0051007d0018"
)
"""The same for Prague, as in the contracts that healmpi 0.1.0 has created."""

ABI = [
    {
        "stateMutability": "nonpayable",
        "type": "function",
        "name": "anchor",
        "inputs": [{"name": "root", "type": "bytes32"}],
        "outputs": [],
    },
    {
        "stateMutability": "view",
        "type": "function",
        "name": "anchored_at",
        "inputs": [{"name": "arg0", "type": "bytes32"}],
        "outputs": [{"name": "", "type": "uint256"}],
    },
]
