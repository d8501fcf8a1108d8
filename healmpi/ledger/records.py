"""What nodes sign: the description of a run with its keys, and the record of a step.

Both are DAG-CBOR maps. A record takes about 370 bytes plus 115 per input, and has these fields:

    run                 link to run.cbor
    node, incarnation   who has signed
    cycle, tick         when
    index, previous     position in the node's log; link to the record before, or null
    step                "trained"; "averaged", over a hub's clients; "answered", over hubs
    inputs              each {node, record, model, weight}; for "trained", the global models received
    model, weight       link to the output; its weight in the next average
    group               epoch of the hub group that got the output, or null
    signature           Ed25519, hexadecimal, over the DAG-CBOR of the record without this field
"""

import errno
import functools
import hashlib
import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from healmpi.algorithms.averaging import Average
from healmpi.config.catalogue import AVERAGES
from healmpi.ledger import blocks
from healmpi.ledger.blocks import Cid, Damaged, is_cid, is_count, list_of, or_none
from healmpi.settings import UsageError, from_table

FORMAT = "healmpi-ledger 1"

STEPS = TRAINED, AVERAGED, ANSWERED = "trained", "averaged", "answered"
"""The steps of a round that have records.

- TRAINED: a node has trained a model. Its inputs are the answers received since its last such step.
- AVERAGED: a hub has averaged the models of its clients.
- ANSWERED: a hub has sent its clients the average over the hubs.
"""

INPUT_STEP = {TRAINED: ANSWERED, AVERAGED: TRAINED, ANSWERED: AVERAGED}

LARGEST_KEY_FILE = 2**16

# Keys.


def key_of_seed(seed: int, node: int) -> Ed25519PrivateKey:
    """The key of a node in an emulation. Whoever knows the seed can sign for every node."""
    secret = hashlib.sha256(f"healmpi ledger {seed} {node}".encode()).digest()
    return Ed25519PrivateKey.from_private_bytes(secret)


def read_key_file(path: Path) -> bytes:
    """The bytes of a file or a pipe with a private key. Raises OSError."""
    with path.open("rb") as file:
        data = file.read(LARGEST_KEY_FILE + 1)
    if len(data) > LARGEST_KEY_FILE:
        raise OSError(errno.EFBIG, f"it has more than {LARGEST_KEY_FILE:,} bytes")
    return data


def key_of_file(folder: Path, node: int) -> Ed25519PrivateKey:
    """The key of a node from the folder `ledger.keys`. Raises UsageError."""
    path = folder / f"node-{node}.pem"
    try:
        key = serialization.load_pem_private_key(read_key_file(path), None)
        if isinstance(key, Ed25519PrivateKey):
            return key
        why = "is a key of another algorithm"
    except OSError as error:
        why = f"cannot be read ({error.strerror})"
    except TypeError:
        why = "has a password"
    except ValueError, UnsupportedAlgorithm:
        why = "is not a private key in PEM format"
    how = f"`openssl genpkey -algorithm ed25519 -out {shlex.quote(str(path))}` writes one"
    allowed = f"expected a folder with an Ed25519 key for each node, but {path} {why}; {how}"
    raise UsageError("ledger.keys", str(folder), allowed)


def public_text(key: Ed25519PrivateKey) -> str:
    return key.public_key().public_bytes_raw().hex()


def _is_hex(count: int) -> Callable[[Any], bool]:
    pattern = re.compile(f"[0-9a-f]{{{2 * count}}}")
    return lambda value: type(value) is str and bool(pattern.fullmatch(value))


# The run.

_AVERAGE = {"name": lambda name: type(name) is str, "options": lambda table: type(table) is dict}

_RUN: dict[str, Callable[[Any], bool]] = {
    "format": lambda value: value == FORMAT,
    "title": lambda value: type(value) is str and value.isprintable(),
    "keys": lambda value: list_of(_is_hex(32))(value) and len(value) > 0,
    "seed": or_none(is_count),
    "nonce": lambda value: type(value) is str,
    "floats": lambda value: is_count(value) and value > 0,
    "lockstep": lambda value: type(value) is bool,
    "hubs_train": lambda value: type(value) is bool,
    "largest_weight": is_count,
    AVERAGED: or_none(lambda value: blocks.fits(value, _AVERAGE)),
    ANSWERED: or_none(lambda value: blocks.fits(value, _AVERAGE)),
}


class Run:
    """The description of a run: all that is needed to check its records. Raises Damaged.

    - cid: its address, which every record names
    - nodes: number of nodes
    - seed: the seed from which the keys are derived; None: they come from files
    - floats: number of floats in a model as it is sent
    - lockstep: whether all inputs of an average must be of its own cycle
    - hubs_train: whether a hub may include a model of its own
    - largest_weight: of a hub's average
    - averages: for AVERAGED and ANSWERED, the rule that computes the output from the inputs;
      missing if there is none, as with an outer optimizer
    """

    def __init__(self, data: bytes):
        found = blocks.decode(data, _RUN, f"the description of a run in the format {FORMAT!r}")
        self.data, self.cid, self.title = data, blocks.cid_of(data), found["title"]
        self._keys, self.nodes, self.seed = found["keys"], len(found["keys"]), found["seed"]
        self.floats, self.lockstep = found["floats"], found["lockstep"]
        self.hubs_train, self.largest_weight = found["hubs_train"], found["largest_weight"]
        self.averages = {step: _average(found[step]) for step in STEPS[1:] if found[step]}

    def has_signed(self, record: Record) -> bool:
        """Whether a record belongs to this run and has the signature of its node."""
        return (
            record.run == self.cid
            and record.node < self.nodes
            and is_signed(self._keys[record.node], record.signature, record.signed)
        )


def _average(described: dict[str, Any]) -> Average:
    """Create a shipped averaging rule. A ledger never selects other code."""
    kind = AVERAGES.get(described["name"])
    if kind is None or kind.centred:
        raise Damaged(f"the run names the unknown average {described['name']!r}")
    try:
        return kind(from_table(kind.Settings, described["options"], "rule"))
    except UsageError as error:
        raise Damaged(f"the average of the run is invalid: {error}") from None


@functools.lru_cache(maxsize=4096)
def is_signed(key: str, signature: str, data: bytes) -> bool:
    """The nodes of a process share the result, since many of them check the same record."""
    try:
        Ed25519PublicKey.from_public_bytes(bytes.fromhex(key)).verify(
            bytes.fromhex(signature), data
        )
    except InvalidSignature, ValueError:
        return False
    return True


# Records.


class Input(NamedTuple):
    """A model that a step has used: who has signed it in which record, and its weight."""

    node: int
    record: Cid
    model: Cid
    weight: int


_INPUT = {"node": is_count, "record": is_cid, "model": is_cid, "weight": is_count}

_RECORD: dict[str, Callable[[Any], bool]] = {
    "run": is_cid,
    "node": is_count,
    "incarnation": is_count,
    "index": is_count,
    "previous": or_none(is_cid),
    "cycle": is_count,
    "tick": is_count,
    "step": lambda value: type(value) is str and value in STEPS,
    "inputs": list_of(lambda value: blocks.fits(value, _INPUT)),
    "model": is_cid,
    "weight": is_count,
    "group": or_none(is_count),
    "signature": _is_hex(64),
}


@dataclass(frozen=True, slots=True)
class Record:
    """The signed record of a step.

    - data, cid: its block and the address of the block
    - signed: the bytes that the signature covers: the block without the signature
    - index, previous: its position in the log of its node, and the record before it
    - model, weight: the output, and its weight in the next average
    - group: the epoch of the hub group that the output was given to, if any
    """

    data: bytes
    cid: Cid
    signed: bytes
    run: Cid
    node: int
    incarnation: int
    index: int
    previous: Cid | None
    cycle: int
    tick: int
    step: str
    inputs: tuple[Input, ...]
    model: Cid
    weight: int
    group: int | None
    signature: str

    @staticmethod
    def read(data: bytes) -> Record:
        """Decode a block. The signature is not checked. Raises Damaged."""
        fields = blocks.decode(data, _RECORD, "a record")
        signature = fields.pop("signature")
        signed = blocks.encode(fields)
        fields["inputs"] = tuple(Input(**one) for one in fields["inputs"])
        return Record(data, blocks.cid_of(data), signed, signature=signature, **fields)

    @staticmethod
    def sign(key: Ed25519PrivateKey, **fields: Any) -> Record:
        """Create a record from all its fields except the signature."""
        plain = fields | {"inputs": [one._asdict() for one in fields["inputs"]]}
        signed = blocks.encode(plain)
        signature = key.sign(signed).hex()
        data = blocks.encode(plain | {"signature": signature})
        return Record(data, blocks.cid_of(data), signed, signature=signature, **fields)

    def as_input(self, weight: int) -> Input:
        return Input(self.node, self.cid, self.model, weight)
