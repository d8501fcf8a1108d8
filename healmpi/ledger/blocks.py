"""Content addresses as IPFS has them: blocks, their CIDs, the Merkle tree of a model, CAR files.

A block is a byte string. Its CID (version 1, SHA-256) is 36 bytes here. A model is a tree of
blocks: the leaves are its little-endian float32 bytes, and each inner block is the DAG-CBOR map
{"floats": number of floats below it, "parts": CIDs}. A leaf is a raw block of 16 KiB, and an inner
block has at most 64 parts. Formats: https://ipld.io/specs/
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, BinaryIO

import libipld
import numpy as np

Cid = bytes

RAW, CBOR = b"\x01\x55\x12\x20", b"\x01\x71\x12\x20"
"""How a CID begins: version 1, the codec raw or DAG-CBOR, SHA-256, 32 bytes."""

CID_BYTES = 36

LEAF_FLOATS = 4096
"""Floats in a leaf: 16 KiB. The last leaf of a model can be shorter."""

PARTS = 64
"""Largest number of links in an inner block."""

LARGEST_BLOCK = 2**26
"""Limit in bytes. It leaves room for the keys of a million nodes, or half as many inputs."""

FLOAT32 = np.dtype("<f4")


class Damaged(ValueError):
    """Data of a ledger are missing, or are not what they claim to be. The text says how."""


def cid_of(data: bytes | memoryview, codec: bytes = CBOR) -> Cid:
    return codec + hashlib.sha256(data).digest()


def is_cid(value: Any) -> bool:
    """Whether a decoded value is a link to a DAG-CBOR block."""
    return type(value) is bytes and len(value) == CID_BYTES and value.startswith(CBOR)


def text_of(cid: Cid) -> str:
    """A CID as IPFS writes it, such as 'bafyrei...'."""
    return libipld.encode_cid(cid)


def encode(value: Any) -> bytes:
    """Encode a value as DAG-CBOR. All bytes in it become links, so keys and signatures are text."""
    return libipld.encode_dag_cbor(_converted(value, bytes, libipld.CID))


def _converted(value: Any, kind: type, convert: Callable[[Any], Any]) -> Any:
    """A copy of nested maps and lists, in which each item of one kind is converted."""
    if type(value) is dict:
        return {name: _converted(item, kind, convert) for name, item in value.items()}
    if type(value) in (list, tuple):
        return [_converted(item, kind, convert) for item in value]
    return convert(value) if type(value) is kind else value


def decode(data: bytes, fields: Mapping[str, Callable[[Any], bool]], what: str) -> dict[str, Any]:
    """Decode a DAG-CBOR map. Raises Damaged unless it has exactly these fields.

    - fields: for each field, whether a value is allowed
    - what: what the block should be, such as 'a record'
    """
    try:
        value = _converted(libipld.decode_dag_cbor(data), libipld.CID, bytes)
        # Only one encoding of a value is accepted, so that it has only one CID.
        if fits(value, fields) and encode(value) == data:
            return value
    except ValueError, RecursionError:
        pass
    raise Damaged(f"a block is not {what}")


def fits(value: Any, fields: Mapping[str, Callable[[Any], bool]]) -> bool:
    """Whether a value is a map with exactly these fields, and allowed values."""
    return (
        type(value) is dict
        and value.keys() == fields.keys()
        and all(allows(value[name]) for name, allows in fields.items())
    )


def is_count(value: Any) -> bool:
    return type(value) is int and 0 <= value < 2**63


def list_of(allows: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: type(value) is list and all(map(allows, value))


def or_none(allows: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: value is None or allows(value)


# Models.


def tree(vector: np.ndarray) -> Iterator[tuple[Cid, bytes | memoryview]]:
    """Yield the blocks of a model, float32 [size]: the leaves, then each level, the root last."""
    data = np.ascontiguousarray(vector, FLOAT32).data.cast("B")
    level = []
    for start in range(0, len(data), 4 * LEAF_FLOATS):
        leaf = data[start : start + 4 * LEAF_FLOATS]
        level.append(cid := cid_of(leaf, RAW))
        yield cid, leaf
    for span in _spans(len(vector)):
        below, level = level, []
        for start in range(0, len(below), PARTS):
            floats = min(span * PARTS, len(vector) - start * span)
            block = encode({"floats": floats, "parts": below[start : start + PARTS]})
            level.append(cid := cid_of(block))
            yield cid, block


def _spans(size: int) -> list[int]:
    """For each level of inner blocks, from the lowest: the floats below one of their links."""
    spans = [LEAF_FLOATS]
    while spans[-1] * PARTS < size:
        spans.append(spans[-1] * PARTS)
    return spans


def name_of(vector: np.ndarray) -> Cid:
    """The CID of a model, float32 [size]."""
    *_, (root, _) = tree(vector)
    return root


def leaf_count(size: int) -> int:
    return -(-size // LEAF_FLOATS)


_INNER = {"floats": is_count, "parts": list_of(lambda part: type(part) is bytes)}


def leaf_of(block: Callable[[Cid], bytes], model: Cid, size: int, leaf: int) -> np.ndarray:
    """Follow the Merkle path from the root of a model to a leaf. Returns its floats.

    - block: returns the block with a CID
    - size: number of floats in the model

    Raises Damaged.
    """
    cid, first = model, leaf * LEAF_FLOATS
    for span in reversed(_spans(size)):
        parts = decode(block(cid), _INNER, "a part of a model")["parts"]
        place = first // span % PARTS
        if place >= len(parts):
            raise Damaged(f"a model has no leaf {leaf}")
        cid = parts[place]
    data = block(cid)
    if not cid.startswith(RAW) or len(data) != 4 * min(LEAF_FLOATS, size - first):
        raise Damaged(f"leaf {leaf} of a model has the wrong size")
    return np.frombuffer(data, FLOAT32)


# CAR files, version 1: a header, then sections. Each is preceded by its length as a varint.


def car_header(root: Cid) -> bytes:
    header = encode({"roots": [root], "version": 1})
    return _varint(len(header)) + header


def section(cid: Cid, data: bytes | memoryview) -> bytes:
    return b"".join((_varint(CID_BYTES + len(data)), cid, data))


def car(root: Cid, blocks: Iterable[tuple[Cid, bytes | memoryview]]) -> Iterator[bytes]:
    """Yield the pieces of a CAR file that has each of these blocks once."""
    yield car_header(root)
    seen: set[Cid] = set()
    for cid, data in blocks:
        if cid not in seen:
            seen.add(cid)
            yield section(cid, data)


def sections(file: BinaryIO) -> Iterator[tuple[Cid, bytes, int]]:
    """Yield CID, block and end of each complete section, from the file's position on.

    Raises Damaged if a block is too large, or does not match its CID.
    """
    while (length := _read_length(file)) is not None:
        if length > CID_BYTES + LARGEST_BLOCK:
            raise Damaged(f"a block has more than {LARGEST_BLOCK:,} bytes")
        data = file.read(length)
        if len(data) < length:
            return
        cid, block = data[:CID_BYTES], data[CID_BYTES:]
        if cid != cid_of(block, RAW if cid[:4] == RAW else CBOR):
            raise Damaged("a block does not match its CID")
        yield cid, block, file.tell()


def _varint(number: int) -> bytes:
    found = bytearray()
    while number >= 0x80:
        found.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*found, number])


def _read_length(file: BinaryIO) -> int | None:
    """Read a varint; None if the file ends first."""
    number = 0
    for count in range(9):
        if not (byte := file.read(1)):
            return None
        number |= (byte[0] & 0x7F) << 7 * count
        if byte[0] < 0x80:
            return number
    raise Damaged("the length of a block is invalid")
