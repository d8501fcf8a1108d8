"""Checks that an HDF5 file has only simple objects, and that they have not changed.

    check_heaps(path)        checks the texts of a file before HDF5 reads them
    check(file, path, ...)   checks all objects and digests; Damage names the first wrong one
    seal(file)               gives each dataset an attribute `sha256`, and the root `root_sha256`

docs/examples/digests.py is the exact recipe of the digests. Objects are checked before any number is
read, so that HDF5 reads no other file, loads no plugin, and allocates no memory for a damaged size.
"""

import contextlib
import functools
import hashlib
import json
import math
import mmap
import struct
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import Executor, Future
from pathlib import Path
from typing import IO, Any, NamedTuple

import h5py
import numpy as np
from h5py import h5a, h5d, h5f, h5g, h5l, h5o, h5r, h5s, h5t

from ..files import nesting
from . import Damage

DIGEST, ROOT_DIGEST = "sha256", "root_sha256"
CHANGED = "does not match its stored SHA-256"

BLOCK_BYTES = 16 * 1024 * 1024
"""Amount of data that is held in memory at a time."""

SMALL_BYTES = 256 * 1024
"""Up to this size, calling h5py or waking a thread takes longer than the work on the data."""

LONGEST_ATTRIBUTE_BYTES = 64 * 1024 * 1024

LONGEST_TEXT_BYTES = 1024
"""Longest text in a table. Texts in attributes can have any length."""

_TEXT = np.dtype([("length", "<u4"), ("place", "<u8"), ("number", "<u4")])
"""HDF5's reference to a variable-length text: its length, and its place in a heap."""

LARGEST_CHUNK_BYTES = 16 * 1024 * 1024
"""Largest chunk that is accepted. HDF5 loads whole chunks into memory."""

COMPRESSION_LIMIT = 1100
"""Largest accepted ratio between the size that a dataset claims and its bytes on disk.

Deflate reaches 1032.
"""

KNOWN_FILTERS = {h5py.h5z.FILTER_DEFLATE, h5py.h5z.FILTER_SHUFFLE, h5py.h5z.FILTER_FLETCHER32}

Names = dict[int, str]
"""Path of each object by its address in the file."""

FAULTS = (
    LookupError,
    OSError,
    RuntimeError,
    AttributeError,
    TypeError,
    ValueError,
    MemoryError,
    ArithmeticError,
)
"""Exceptions that h5py raises for damaged files."""


class Wrong(ValueError):
    """A value that healmpi never writes.

    - table: path of the object; '/' for an attribute of the root
    - why: end of a sentence that begins with the path
    """

    def __init__(self, table: str, why: str):
        super().__init__(f"{table} {why}")
        self.table, self.why = table, why


@contextlib.contextmanager
def damage_of(path: Path, table: str = "/") -> Iterator[None]:
    """Context manager: convert errors of checks and of h5py to Damage.

    - table: path of the object that is being read
    """
    try:
        yield
    except Wrong as error:
        raise Damage(path, error.table, error.why) from None
    except FAULTS as error:
        raise Damage(path, table, f"cannot be read ({first_line(error)})") from None


# Texts of variable length.

START = b"GCOL\x01"
"""Start of a global heap, in which HDF5 stores texts. HDF5 ignores the next three bytes.

Heaps have no checksum, and HDF5 up to version 2.0 enters an infinite loop if an object has the size
0. The layout is that of the HDF5 file format specification, III.E.
"""

# START and three more bytes; size of the collection in bytes, header included
HEADER = struct.Struct("<8sQ")
OBJECT = struct.Struct("<HHIQ")  # number, reference count, reserved, size in bytes
ALIGNED = 8


def check_heaps(path: Path) -> None:
    """Raise ValueError if a heap is damaged. Raises OSError."""
    with path.open("rb") as file:
        check_heaps_in(file)


def check_heaps_in(file: IO[bytes]) -> None:
    """Like `check_heaps`, for a file that is open."""
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        place = data.find(START)
        while place >= 0:
            if not _is_whole_heap(data, place):
                raise ValueError(
                    f"the HDF5 global heap at byte {place}, which stores strings, is damaged"
                )
            # Also search inside the previous heap, since a damaged reference could point there.
            place = data.find(START, place + 1)


def _is_whole_heap(data: mmap.mmap, place: int) -> bool:
    """Whether the objects of a heap end where the heap ends."""
    at = place + HEADER.size
    if at > len(data):
        return False
    stop = place + HEADER.unpack_from(data, place)[1]
    if not at <= stop <= len(data):
        return False
    while stop - at >= OBJECT.size:
        number, _, _, held = OBJECT.unpack_from(data, at)
        # Number 0 is free space. Its size includes its header.
        step = held if number == 0 else OBJECT.size + -(-held // ALIGNED) * ALIGNED
        if not OBJECT.size <= step <= stop - at:
            return False
        at += step
    return True


# Digests of a file.


def seal(file: h5py.File) -> None:
    """Write the SHA-256 of everything in the file, which must not change afterwards.

    Raises OSError.
    """
    found, total = dict(objects(file)), hashlib.sha256()
    names = _names(found)
    for path, one in found.items():
        sha256 = digest(one) if isinstance(one, h5py.Dataset) else ""
        if sha256:
            set_attributes(one, {DIGEST: np.bytes_(sha256)})
        total.update(_described(names, path, one, sha256))
    set_attributes(file, {ROOT_DIGEST: np.bytes_(total.hexdigest())})


def is_sealed(file: h5py.Group) -> bool:
    """Whether the file has digests. Files up to schema 1.4 have none."""
    return ROOT_DIGEST in file.attrs


def check(
    file: h5py.File, path: Path, digests: bool = True, later: Collection[str] = ()
) -> dict[str, Any]:
    """Check all objects of a file. Returns them like `plain_objects`.

    - digests: whether to check the SHA-256 of all data, if the file has them
    - later: paths of tables whose digests are checked while they are read, see `Passed`

    Raises Damage for the first object that healmpi does not write or whose digest is wrong.
    """
    with damage_of(path):
        has_digests = digests and is_sealed(file)
    found = plain_objects(file, path, with_attributes=has_digests)
    if not has_digests:
        return found
    total = hashlib.sha256()
    tree = {f"/{name}": one for name, one in found.items()}
    names = _names(tree)
    for table, one in tree.items():
        with damage_of(path, table):
            is_table = isinstance(one, h5py.Dataset)
            if is_table and DIGEST not in one.attributes:
                raise Wrong(table, f"lacks the attribute {DIGEST!r}")
            known = _text(one.attributes[DIGEST]) if is_table else ""
            if known and table not in later and digest(one) != known:
                raise Wrong(table, CHANGED)
            total.update(_described(names, table, one, known))
    with damage_of(path):
        if _text(found[""].attributes[ROOT_DIGEST]) != total.hexdigest():
            raise Wrong("/", f"{CHANGED}, which covers all names and attributes")
    return found


def plain_objects(file: h5py.File, path: Path, with_attributes: bool = False) -> dict[str, Any]:
    """Check all objects of a file, and return them by paths such as 'cycles/loss'; the root is ''.

    - with_attributes: whether to read all attributes as well, so that each is opened only once

    Raises Damage.
    """
    found: dict[str, Any] = {}
    table, size = "/", file.id.get_filesize()
    try:
        for table, one in objects(file):
            if not isinstance(one, FixedGroup):
                _check_table(one, size)
            if with_attributes:
                one.attributes = attributes_of(one)
            else:
                for name in attribute_names(one):
                    _open_attribute(one, name)
            found[table.removeprefix("/")] = one
        return found
    except FAULTS as error:
        raise Damage(path, table, f"cannot be read ({first_line(error)})") from None


def root_text(file: h5py.File, name: str) -> str:
    """A text attribute of the root of an unchecked file; empty if there is none.

    The type is checked first, since h5py crashes on damaged types.
    """
    if not h5a.exists(file.id, name.encode()):
        return ""
    attribute = h5a.open(file.id, name.encode())
    if not isinstance(attribute.get_type(), h5py.h5t.TypeStringID) or attribute.shape != ():
        return ""
    value = attribute_of(file, name.encode())
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else value


def objects(file: h5py.File) -> Iterator[tuple[str, FixedGroup | FixedTable]]:
    """The root and all objects in it by path, parents first.

    Raises ValueError for links to other places.
    """
    waiting: list[tuple[str, Any]] = [("/", FixedGroup(file.id))]
    seen = set()
    while waiting:
        path, one = waiting.pop()
        yield path, one
        place = h5o.get_info(one.id).addr
        if place in seen:
            raise ValueError("it is linked under two names, or contains itself")
        seen.add(place)
        if not isinstance(one, FixedGroup):
            continue
        for name in reversed(one.names):
            waiting.append((f"{path.rstrip('/')}/{name}", one.member(name)))


# Objects that remember. A results file has 150 objects and 600 attributes, nearly all of them small,
# so the time to read it is that of the calls to h5py.


class _Type(NamedTuple):
    """An HDF5 type of a file: how numpy names it, and the HDF5 type that reads it into memory."""

    dtype: np.dtype
    memory: h5t.TypeID
    is_text: bool  # of variable length


_types: dict[bytes, _Type] = {}
"""The types that were met so far, by HDF5's encoding of them."""


def _type_of(stored: h5t.TypeID) -> _Type:
    key = stored.encode()
    if key not in _types:
        dtype = stored.dtype
        is_text = dtype.hasobject and h5py.check_string_dtype(dtype) is not None
        _types[key] = _Type(dtype, h5t.py_create(dtype), is_text)
    return _types[key]


class FixedTable(h5py.Dataset):
    """A dataset that is not resized while it is open, and so remembers its shape and type.

    h5py asks HDF5 for them at each use, which takes longer than reading a small table.
    """

    def __init__(self, table: h5d.DatasetID):
        super().__init__(table, readonly=True)  # this turns on h5py's caches, and forbids nothing

    @functools.cached_property
    def _type(self) -> _Type:
        return _type_of(self.id.get_type())

    @property
    def dtype(self) -> np.dtype:
        """The type of its values."""
        return self._type.dtype

    @property
    def ndim(self) -> int:
        """The number of its dimensions."""
        return len(self.shape or ())

    @functools.cached_property
    def attributes(self) -> dict[str, Any]:
        """All attributes, as they were at the first use."""
        return attributes_of(self)

    def __getitem__(self, rows: Any, new_dtype: Any = None) -> Any:
        if new_dtype is None and self.shape == () and isinstance(rows, tuple) and not rows:
            return self.whole()[()]
        if isinstance(rows, slice) and self.ndim and new_dtype is None:
            count = self.shape[0]
            if rows.indices(count) == (0, count, 1):
                return self.whole()
        return super().__getitem__(rows, new_dtype)

    def whole(self) -> np.ndarray:
        """Like `table[...]`, but without a selection, which takes most of the time."""
        values = np.zeros(self.shape, self.dtype)
        if values.size:
            self.id.read(space_of(values.shape), h5s.ALL, values, self._type.memory)
        return values


class FixedGroup(h5py.Group):
    """A group that does not change while it is open, and so opens each of its members once.

    - file_bytes: the size of a file whose objects have not been checked. Each member is then checked
      when it is opened
    """

    def __init__(self, group: h5g.GroupID, file_bytes: int | None = None):
        super().__init__(group)
        self._file_bytes = file_bytes
        self._members: dict[str, Any] = {}

    @functools.cached_property
    def names(self) -> list[str]:
        """The names of its members, in ascending order."""
        names: list[bytes] = []
        self.id.links.iterate(names.append)
        return sorted(name.decode() for name in names)

    @functools.cached_property
    def attributes(self) -> dict[str, Any]:
        """All attributes, as they were at the first use."""
        return attributes_of(self)

    def member(self, name: str) -> Any:
        """A FixedTable or FixedGroup in it. Raises KeyError, and ValueError if a check fails."""
        if name not in self._members:
            self._members[name] = self._open(name)
        return self._members[name]

    def _open(self, name: str) -> Any:
        if name not in self.names:
            raise KeyError(f"{name} is missing")
        if self.id.links.get_info(name.encode()).type != h5l.TYPE_HARD:
            raise ValueError(f"it contains a link to another place: {name}")
        member = member_of(self, name)
        if isinstance(member, h5py.Group):
            return FixedGroup(member.id, self._file_bytes)
        if self._file_bytes is not None:
            _check_table(member, self._file_bytes)
        return member


def member_of(group: h5py.Group, path: str) -> FixedTable | h5py.Group | h5py.Datatype:
    """Like `group[path]`, but faster. Raises KeyError."""
    member = h5o.open(group.id, path.encode())
    if isinstance(member, h5d.DatasetID):
        return FixedTable(member)
    return h5py.Group(member) if isinstance(member, h5g.GroupID) else h5py.Datatype(member)


class PlainGroup(NamedTuple):
    """Stands for a group whose attributes are stored in another way. They are plain values."""

    attrs: dict[str, Any]


def plain_attributes(one: h5py.Group | PlainGroup) -> dict[str, Any]:
    """The attributes as plain Python values, arrays as tuples.

    Bytes that are not UTF-8 are escaped. In files with digests they count as damage.
    """
    if isinstance(one, PlainGroup):
        return dict(one.attrs)
    found = {}
    attributes = one.attributes if isinstance(one, FixedGroup) else attributes_of(one)
    for name, value in attributes.items():
        plain = value.tolist() if isinstance(value, np.ndarray | np.generic) else value
        found[name] = tuple(map(storable, plain)) if isinstance(plain, list) else storable(plain)
    return found


def attribute_names(one: h5py.Group | h5py.Dataset) -> list[bytes]:
    """The names of all attributes, in ascending order."""
    names: list[bytes] = []
    h5a.iterate(one.id, names.append)
    return sorted(names)


def _check_table(one: FixedTable | h5py.Datatype, file_bytes: int) -> None:
    """Raise ValueError if this is not a table that healmpi writes. file_bytes: size of the file."""
    if not isinstance(one, FixedTable) or one.shape is None:
        raise ValueError("it is neither a group nor a table")
    dtype, texts = one.dtype, is_text(one)
    if dtype.kind not in "biufS" and not texts:
        raise ValueError(f"it contains {dtype}, which healmpi does not write")
    creation = one.id.get_create_plist()
    layout = creation.get_layout()
    if layout == h5d.VIRTUAL or creation.get_external_count():
        raise ValueError("its data are in another file")
    filters = [creation.get_filter(number)[0] for number in range(creation.get_nfilters())]
    if not KNOWN_FILTERS.issuperset(filters):
        raise ValueError(f"its filters ({filters}) are not those that healmpi uses")
    # The product of damaged lengths can exceed 64 bits, as in `nbytes`.
    claimed, stored = math.prod(one.shape) * dtype.itemsize, one.id.get_storage_size()
    if (claimed > 1024 * 1024 and claimed > COMPRESSION_LIMIT * stored) or stored > file_bytes:
        raise ValueError(f"its size is implausible: {claimed} bytes declared, {stored} stored")
    if layout == h5d.CHUNKED:
        size = math.prod(creation.get_chunk()) * dtype.itemsize
        if size > LARGEST_CHUNK_BYTES:
            raise ValueError(f"its chunks are too large: {size} bytes each")
    if texts:
        _check_texts(one)


def is_text(table: h5py.Dataset) -> bool:
    """Whether the table has variable-length texts, as in merged files since schema 1.4."""
    return table.dtype.hasobject and h5py.check_string_dtype(table.dtype) is not None


def _check_texts(table: h5py.Dataset) -> None:
    """Check the lengths of texts. They have no checksum, and HDF5 allocates that much memory."""
    place = table.id.get_offset()
    if place is None:
        return
    references = np.fromfile(h5f.get_name(table.id), _TEXT, table.size, offset=place)
    most = references["length"].max(initial=0)
    if most > LONGEST_TEXT_BYTES:
        raise ValueError(f"it contains a string that is too long: {most} bytes")


_PLAIN_TYPES = (h5t.TypeIntegerID, h5t.TypeFloatID, h5t.TypeStringID)


def _open_attribute(
    one: h5py.Group | h5py.Dataset, name: bytes
) -> tuple[h5a.AttrID, tuple[int, ...], _Type]:
    """Return an attribute, its shape and its type.

    Raises ValueError unless it has numbers, texts, or references between tables and dimensions.
    """
    attribute = h5a.open(one.id, name)
    shown = name.decode()
    shape = attribute.shape
    stored = attribute.get_type()
    count = math.prod(shape)
    if count * stored.get_size() > LONGEST_ATTRIBUTE_BYTES:
        raise ValueError(f"its attribute {shown} is too large: {count} elements")
    kind = _type_of(stored)
    if not isinstance(stored, _PLAIN_TYPES) and not _is_of_dimensions(shown, kind.dtype):
        raise ValueError(
            f"its attribute {shown} contains {kind.dtype}, which healmpi does not write"
        )
    return attribute, shape, kind


def _is_of_dimensions(name: str, kind: np.dtype) -> bool:
    """Whether the type is that of dimension attributes. HDF5 crashes on lists of other types."""
    if kind.names:
        return (
            name == "REFERENCE_LIST"
            and h5py.check_ref_dtype(kind[0]) is h5py.Reference
            and kind[1].kind in "iu"
        )
    listed = h5py.check_vlen_dtype(kind)
    return (
        name == "DIMENSION_LIST"
        and listed is not None
        and h5py.check_ref_dtype(np.dtype(listed)) is h5py.Reference
    )


def begin(data: h5py.Dataset | np.ndarray) -> Any:
    """Start a dataset's SHA-256 with its type and shape. The caller adds the data in C order."""
    return hashlib.sha256(f"{form_of(data)}\n".encode())


def digest(data: h5py.Dataset | np.ndarray) -> str:
    """SHA-256 of a dataset's type, shape and data, in hexadecimal digits.

    Each text is followed by a zero byte.

    - data: the dataset, or an array with its contents
    """
    found = begin(data)
    for block in blocks(data) if isinstance(data, h5py.Dataset) else (data,):
        if block.dtype.hasobject:
            found.update(b"".join(text + b"\0" for text in block.flat))
        else:
            found.update(np.ascontiguousarray(block).data)
    return found.hexdigest()


class Passed:
    """Computes the SHA-256 of a table while the caller reads it, so that it is read only once.

    - worker: the thread that computes the digest of large blocks
    """

    def __init__(self, table: FixedTable, worker: Executor):
        self._table, self._worker = table, worker
        self._found, self._rows = begin(table), 0
        self._last: Future | None = None

    def add(self, start: int, block: np.ndarray) -> None:
        """Add a block that begins at row `start`. Rows out of order are ignored.

        Waits until the previous rows are processed, to limit memory.
        """
        if start != self._rows:
            return
        self._wait()
        data = np.ascontiguousarray(block).data
        if block.nbytes > SMALL_BYTES:
            self._last = self._worker.submit(self._found.update, data)
        else:
            self._found.update(data)
        self._rows += len(block)

    def _wait(self) -> None:
        if self._last is not None:
            self._last.result()

    def check(self) -> None:
        """Raise Wrong if the digest is wrong. Rows that were not added are read now."""
        self._wait()
        complete = self._rows == len(self._table)
        now = self._found.hexdigest() if complete else digest(self._table)
        if now != _text(self._table.attributes[DIGEST]):
            raise Wrong(self._table.name, CHANGED)


def row_bytes(table: h5py.Dataset) -> int:
    """Size of a row in bytes, at least 1."""
    return max(1, math.prod(table.shape[1:]) * table.dtype.itemsize)


def blocks(dataset: h5py.Dataset, start: tuple[int, ...] = ()) -> Iterator[np.ndarray]:
    """The data of a dataset in C order, in blocks of about BLOCK_BYTES.

    Blocks consist of whole chunks if possible.

    - start: fixed indices on the leading axes; only that slice is read
    """
    axis, shape = len(start), dataset.shape
    if isinstance(dataset, FixedTable) and not start and _is_small(dataset):
        yield dataset.whole()
        return
    if dataset.ndim == 0:
        yield np.asarray(dataset[()], dataset.dtype)
    if dataset.ndim == 0 or not dataset.size:
        return
    row = math.prod(shape[axis + 1 :]) * _item_bytes(dataset)
    if row > BLOCK_BYTES and axis + 1 < dataset.ndim:
        for place in range(shape[axis]):
            yield from blocks(dataset, (*start, place))
        return
    chunk = dataset.chunks[axis] if dataset.chunks else 1
    step = max(1, BLOCK_BYTES // row // chunk) * chunk
    for place in range(0, shape[axis], step):
        yield dataset[(*start, slice(place, place + step))]


def _item_bytes(table: h5py.Dataset) -> int:
    return LONGEST_TEXT_BYTES if is_text(table) else table.dtype.itemsize


def _is_small(table: h5py.Dataset) -> bool:
    """Whether the table has data, and they fit into one block."""
    return 0 < math.prod(table.shape) * _item_bytes(table) <= BLOCK_BYTES


def _names(found: Mapping[str, Any]) -> Names:
    """Map object addresses to paths. HDF5 would search the whole file to find each path."""
    return {h5o.get_info(one.id).addr: path for path, one in found.items()}


def _described(names: Names, path: str, one: FixedGroup | FixedTable, sha256: str) -> bytes:
    """The `description` of a stored object. sha256: the digest of a dataset; empty for a group."""
    texts = {
        name: value_text(one, value, names)
        for name, value in one.attributes.items()
        if name not in (DIGEST, ROOT_DIGEST)
    }
    return description(path, texts, f"{form_of(one)} {sha256}" if sha256 else "")


def description(path: str, attributes: Mapping[str, str], table: str = "") -> bytes:
    """The lines that describe an object in the digest of the root.

    - attributes: the `value_text` of each
    - table: the `form_of` a dataset, and its digest; empty for a group
    """
    lines = [f"dataset {path} {table}" if table else f"group {path}"]
    lines += [f"attribute {name} {text}" for name, text in sorted(attributes.items())]
    return "\n".join([*lines, ""]).encode()


def attributes_of(one: h5py.Group | h5py.Dataset) -> dict[str, Any]:
    """Like `dict(one.attrs)`; see `attribute_of`."""
    return {name.decode(): attribute_of(one, name) for name in attribute_names(one)}


def attribute_of(one: h5py.Group | h5py.Dataset, name: bytes) -> Any:
    """Like `one.attrs[name]`, but three times as fast.

    Raises ValueError, before it is read, if it is not an attribute that healmpi writes.
    """
    attribute, shape, kind = _open_attribute(one, name)
    values = np.zeros(shape, kind.dtype)
    attribute.read(values, kind.memory)
    if not kind.is_text:
        return values[()]
    if not shape:
        return values.item().decode("utf-8", "surrogateescape")
    texts = [text.decode("utf-8", "surrogateescape") for text in values.flat]
    return np.array(texts, kind.dtype).reshape(shape)


def set_attributes(one: h5py.Group | h5py.Dataset, values: Mapping[str, Any]) -> None:
    """Like `one.attrs.update(values)`, but three times as fast."""
    for name in values:
        if h5a.exists(one.id, name.encode()):
            h5a.delete(one.id, name.encode())
    add_attributes(one, values)


def add_attributes(one: h5py.Group | h5py.Dataset, values: Mapping[str, Any]) -> None:
    """Like `set_attributes`, for attributes that do not exist yet."""
    owner = one.id
    for name, value in values.items():
        array = np.asarray(value, object if isinstance(value, str) else None)
        disk, memory = types_of(array.dtype)
        h5a.create(owner, name.encode(), disk, space_of(array.shape)).write(array, memory)


@functools.lru_cache(maxsize=256)
def space_of(shape: tuple[int, ...]) -> h5s.SpaceID:
    """Return the HDF5 dataspace of a shape. It is shared, so nothing may be selected in it."""
    return h5s.create_simple(shape)


@functools.cache
def types_of(dtype: np.dtype) -> tuple[h5t.TypeID, h5t.TypeID]:
    """Return the HDF5 types for the file and for memory. The numpy type `object` means text."""
    dtype = h5py.string_dtype() if dtype.hasobject else dtype
    return h5t.py_create(dtype, logical=True), h5t.py_create(dtype)


def form_of(data: h5py.Dataset | np.ndarray) -> str:
    """The type and the shape of a dataset, as its digests have them."""
    dtype = data.dtype
    return f"{'text' if dtype.hasobject else dtype.str} {shape_text(data.shape)}"


def shape_text(shape: Sequence[int]) -> str:
    """The lengths of all dimensions as text, or `scalar`."""
    return "x".join(map(str, shape)) or "scalar"


def value_text(one: h5py.Group | h5py.Dataset, value: Any, names: Names | None = None) -> str:
    """The value of an attribute as text.

    Texts are JSON, numbers are their type and bytes, references are the path of their target.

    - one: the object with the attribute
    - names: paths of all objects; None: there are no references
    """
    if isinstance(value, str):
        if not is_utf8(value):
            raise ValueError("it has an attribute that is not UTF-8")
        return json.dumps(value)
    if isinstance(value, h5py.Reference):
        place = h5o.get_info(h5r.dereference(value, one.id)).addr
        return json.dumps((names or {})[place])
    array = np.asarray(value)
    dtype = array.dtype
    if dtype.names:
        items = [row[field] for row in array.flat for field in dtype.names]
    elif dtype.hasobject:
        items = array.ravel().tolist()
    else:
        return f"{dtype.str} {shape_text(array.shape)} {array.tobytes().hex()}"
    return "[" + ", ".join([value_text(one, item, names) for item in items]) + "]"


def _text(value: Any) -> str:
    return value.decode("ascii") if isinstance(value, bytes) else str(value)


def is_utf8(text: str | bytes) -> bool:
    """Whether a text from h5py is valid UTF-8. h5py decodes invalid bytes to surrogates."""
    try:
        text.encode() if isinstance(text, str) else text.decode()
    except UnicodeError:
        return False
    return True


def storable(value: Any) -> Any:
    r"""Convert a value so that an attribute can store it.

    File names can contain bytes that are not UTF-8. They are written as \x.. sequences.
    """
    return (
        value.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")
        if isinstance(value, str)
        else value
    )


def table_of(text: str) -> dict[str, Any]:
    """Parse the JSON of a configuration. Raises ValueError."""
    table = nesting.parse_json(text)
    if not isinstance(table, dict) or not all(isinstance(one, dict) for one in table.values()):
        raise ValueError("expected a JSON object with one object per section")
    return table


def first_line(error: BaseException) -> str:
    """The first line of an error message."""
    said = error.args[0] if isinstance(error, KeyError) and error.args else error
    return str(said).strip().partition("\n")[0] or type(error).__name__
