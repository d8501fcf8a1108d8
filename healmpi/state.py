"""The state of nodes as plain data for checkpoints, and its conversion to JSON and arrays.

Plain data are None, bool, int, float, str, bytes, list, tuple, dict, set, frozenset, numpy arrays
and numbers (booleans, integers, floats, complex, bytes), random generators, messages and their
kinds. JSON's own types are stored as they are. Everything else is a list that begins with a type
name: ["tuple", 1, 2]. The bytes of arrays are stored separately, in the order in which the arrays
occur in the JSON. Mutable objects (arrays, generators, lists, dicts, sets) that occur twice are
stored once, and are the same object again after reading: ["same", 3] refers to the fourth such
object. So are long tuples and frozensets of integers, which are written as
["shared", ["tuple", ...]], and values of other types that the caller takes apart. Arrays that share
memory can be stored as views of one block.

Reading a file never selects a class by name: a state is put into an object that the
configuration has created.
"""

import math
import random
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum
from itertools import chain
from typing import Any, ClassVar

import numpy as np
from numpy.lib.array_utils import byte_bounds

from healmpi.messages import LOST, Kind, Lost, Message, named, numbered
from healmpi.settings import Misuse, Section
from healmpi.streams import Picker

Take = Callable[[np.dtype, tuple[int, ...], str], np.ndarray]
"""Returns the next array of a file, given dtype, shape and memory order ('C' or 'F').

Raises ValueError if there are too few bytes.
"""

Parts = Callable[[Any], tuple[Any, ...] | None]
"""Takes apart a value that is not plain data. Returns None if it cannot."""

LARGEST = 2**63
"""Integers of this magnitude and larger are written in hexadecimal.

Python converts long decimal numbers slowly, and rejects those above a certain length.
"""

ARRAY_TYPE = re.compile(r"[<>|][biufcS][1-9][0-9]{0,8}")

SHARED_LENGTH = 100
"""Longer lists of ids are stored once, since each node of an all-reduce holds all its members."""

WORDS = 625
"""Number of 32-bit words in the state of Python's generator."""

PYTHON_GENERATORS: dict[str, type[random.Random]] = {"random": random.Random, "picker": Picker}

BIT_GENERATORS = {
    name: getattr(np.random, name) for name in ("PCG64", "PCG64DXSM", "MT19937", "Philox", "SFC64")
}

KEEPS_OTHERS = "keeps_others"
"""A key that marks a state as partial: attributes that it lacks keep their initial values."""


class Configured:
    """Base class of objects that the configuration creates.

    Like sections of settings, they are not part of a state.
    """

    __slots__ = ()


class Stateful:
    """Base class of objects with a state that lasts from cycle to cycle.

    By default the state consists of all attributes, except those in `unsaved` and objects of the
    configuration. An attribute that is itself stateful must be created in `__init__`, and is stored
    by its own methods.

    - unsaved: attributes that need not be saved between cycles, because their initial values are
      correct at the start of each cycle
    - not_owned: attributes that belong to other objects. In the middle of a cycle (`in_motion`),
      only these are left out, and those in a custom class's `unsaved` that cannot be saved.

    Both also apply to subclasses.
    """

    __slots__ = ()

    unsaved: ClassVar[frozenset[str]] = frozenset()
    not_owned: ClassVar[frozenset[str]] = frozenset()

    def state(self) -> dict[str, Any]:
        """Return the state as plain data.

        It is not a copy, so the caller must use it immediately.
        """
        own, parts = {}, {}
        for name, value in _saved_attributes(self).items():
            if is_stateful(value):
                # Kept apart from `own`, where an attribute could have any name.
                parts[name] = type(value).state(value)
            else:
                own[name] = value.value if isinstance(value, Enum) else value
        return {"class": type(self).__name__, "own": own, "parts": parts}

    def restore(self, state: dict[str, Any]) -> None:
        """Restore the state saved by another object that was created in the same way.

        Raises Misuse if the state does not fit.
        """
        own, parts, name = state["own"], state["parts"], type(self).__name__
        if state["class"] != name:
            raise Misuse(f"cannot restore a state saved by {state['class']} into a {name}")
        for part in parts:
            if not is_stateful(getattr(self, part, None)):
                what = f"a newly created {name} has no such attribute; create it in __init__"
                raise Misuse(f"{name}.{part} has a saved state, but {what}")
        if KEEPS_OTHERS not in state:
            kept = own.keys() | parts.keys() | _declared_unsaved(type(self))
            for attribute in _attributes(self).keys() - kept:
                delattr(self, attribute)
        for attribute, value in own.items():
            before = getattr(self, attribute, None)
            setattr(self, attribute, type(before)(value) if isinstance(before, Enum) else value)
        for part, value in parts.items():
            mine = getattr(self, part)
            type(mine).restore(mine, value)


def is_stateful(value: Any) -> bool:
    """Whether an object has its own `state` and `restore`."""
    kind = type(value)
    return callable(getattr(kind, "state", None)) and callable(getattr(kind, "restore", None))


def check_enums(original: Any, restored: Any) -> None:
    """Raise Misuse if an attribute of a stateful object has come back as the value of its Enum."""
    for name, value in _saved_attributes(original).items():
        other = getattr(restored, name, value)
        if isinstance(value, Enum) and other == value.value and not isinstance(other, Enum):
            kind = type(value).__name__
            where = f"{type(original).__name__}.{name}"
            raise Misuse(f"{where} is a {kind}, but not in __init__; give it one there")
        if isinstance(value, Stateful) and type(other) is type(value):
            check_enums(value, other)


def _no_parts(value: Any) -> None:
    return None


_moving = False
_other_types: Parts = _no_parts


@contextmanager
def in_motion(moving: bool = True, parts: Parts = _no_parts) -> Iterator[None]:
    """Context manager for states in the middle of a cycle, which include `unsaved` attributes.

    parts: that with which the states will be encoded
    """
    global _moving, _other_types
    before = _moving, _other_types
    _moving, _other_types = moving, parts
    try:
        yield
    finally:
        _moving, _other_types = before


def _saved_attributes(one: Stateful) -> dict[str, Any]:
    """Return the attributes that `state` saves.

    A custom class lists in `unsaved` both what only a round needs, and what cannot be saved. If it
    has its own `state`, that takes care of all that is not plain data.
    """
    attributes = _attributes(one)
    if not _moving:
        return attributes
    for name in _declared_unsaved(type(one)) & attributes.keys():
        has_own_state = any("state" in vars(kind) for kind in _custom_classes(type(one)))
        value = attributes[name]
        try:
            saved = type(value).state(value) if is_stateful(value) else value
            encode(saved, _no_parts if has_own_state else _other_types)
        except NotPlain, RecursionError:
            del attributes[name]
    return attributes


def _custom_classes(kind: type) -> list[type]:
    """Return a class and its bases, but for those of healmpi."""
    return [base for base in kind.__mro__[:-1] if not base.__module__.startswith("healmpi.")]


def _declared_unsaved(kind: type) -> frozenset[str]:
    """Return the names that the custom ones among a class and its bases have in `unsaved`."""
    return frozenset().union(*(vars(base).get("unsaved", ()) for base in _custom_classes(kind)))


def _attributes(one: Stateful) -> dict[str, Any]:
    """Return the attributes that belong to the state, from the object's dict and its slots."""
    found = object.__getstate__(one)
    tables = found if isinstance(found, tuple) else (found,)
    left_out = "not_owned" if _moving else "unsaved"
    unsaved: frozenset[str] = frozenset().union(
        *(vars(kind).get(left_out, ()) for kind in type(one).__mro__)
    )
    return {
        name: value
        for name, value in chain.from_iterable((table or {}).items() for table in tables)
        if name not in unsaved and not isinstance(value, Configured | Section)
    }


# Records.


RECORDS: dict[str, type] = {}
"""The only classes whose objects a message between ranks can create, see transport/plain.py."""


def record[Marked: type](kind: Marked) -> Marked:
    """Decorator: ranks may send each other objects of this class. Checkpoints do not store them.

    Only the fields of a named tuple or dataclass travel, or the arguments of an error.
    """
    RECORDS[f"{kind.__module__}.{kind.__name__}"] = kind
    return kind


def name_of_record(kind: type) -> str | None:
    """The key of a class in RECORDS; None if it has none."""
    name = f"{kind.__module__}.{kind.__name__}"
    return name if RECORDS.get(name) is kind else None


# Writing.


class NotPlain(TypeError):
    """Raised for a value that is not plain data.

    - path: keys that lead to the value
    - owner: class name of the object in whose state it is, if known
    """

    def __init__(self, value: Any):
        super().__init__(value)
        self.path: list[Any] = []
        self.owner = ""

    def __str__(self) -> str:
        path = self.path[self.path.index("own") + 1 :] if "own" in self.path else self.path
        where = ".".join(filter(None, (self.owner, *map(str, path))))
        (value,) = self.args
        kind = type(value)
        if kind is np.ndarray:
            return f"{where} is an array of {value.dtype}"
        module = "" if kind.__module__ == "builtins" else f"{kind.__module__}."
        return f"{where} is of type {module}{kind.__qualname__}"


def encode(
    value: Any, parts: Parts = _no_parts, keeps_views: bool = False
) -> tuple[Any, list[np.ndarray]]:
    """Convert plain data to a JSON value and a list of arrays.

    keeps_views: arrays that share memory do so again after `decode`

    Raises NotPlain, or RecursionError if the data are nested too deeply.
    """
    encoder = _Encoder(parts)
    tree = encoder(value)
    return tree, _with_blocks(encoder.arrays, encoder.places) if keeps_views else encoder.arrays


class _Encoder:
    """It must not refer to itself, as a table of its bound methods would. It holds all models of a
    state, which would then stay in memory until one of the rare garbage collections.
    """

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self.arrays: list[np.ndarray] = []
        self.places: dict[int, list[Any]] = {}  # index in `arrays` -> its list in the JSON
        # id -> (number, object). Holding the object keeps its id from being reused.
        self._seen: dict[int, tuple[int, Any]] = {}

    def __call__(self, value: Any) -> Any:
        kind = type(value)
        if value is None or kind is bool:
            return value
        if kind is str:
            # JSON would merge two surrogates into one character.
            is_plain = value.isprintable() or value.isascii()
            return value if is_plain else ["text", value.encode("utf-8", "surrogatepass").hex()]
        if kind is int:
            return value if -LARGEST < value < LARGEST else ["int", hex(value)]
        if kind is float:
            return value if math.isfinite(value) else ["float", struct.pack("<d", value).hex()]
        if kind not in _WRITERS:
            return self._number(value)
        if kind is np.ndarray and not ARRAY_TYPE.fullmatch(value.dtype.str):
            return self._other(value)
        is_long = kind in (tuple, frozenset) and len(value) > SHARED_LENGTH and self._are_ids(value)
        if is_long or kind in CHANGEABLE:
            if id(value) in self._seen:
                return ["same", self._seen[id(value)][0]]
            self._seen[id(value)] = len(self._seen), value
        tree = _WRITERS[kind](self, value)
        return ["shared", tree] if is_long else tree

    def _are_ids(self, values: Any) -> bool:
        return id(values) in self._seen or _are_short(values)

    def _number(self, value: Any) -> list[Any]:
        if not isinstance(value, np.generic) or not ARRAY_TYPE.fullmatch(value.dtype.str):
            return self._other(value)
        return ["number", value.dtype.str, value.tobytes().hex()]

    def _other(self, value: Any) -> list[Any]:
        if id(value) in self._seen:
            return ["same", self._seen[id(value)][0]]
        if (parts := self._parts(value)) is None:
            raise NotPlain(value)
        tree = ["other", *map(self, parts)]
        # It is counted after its parts, since it is read after them.
        self._seen[id(value)] = len(self._seen), value
        return ["shared", tree]

    def _items(self, values: Sequence[Any]) -> Iterable[Any]:
        if _are_short(values):
            return values
        return [self._named(place, value) for place, value in enumerate(values)]

    def _pairs(self, table: dict[Any, Any]) -> Iterable[Any]:
        flat = list(chain.from_iterable(table.items()))
        if _are_short(flat):
            return flat
        try:
            for place in range(0, len(flat), 2):
                key, one = flat[place : place + 2]
                flat[place : place + 2] = self(key), self._named(key, one)
            return flat
        except NotPlain as error:
            error.owner = error.owner or (table["class"] if type(table.get("class")) is str else "")
            raise

    def _named(self, key: Any, value: Any) -> Any:
        try:
            return self(value)
        except NotPlain as error:
            if not error.owner:
                error.path.insert(0, key)
            raise

    def _array(self, array: np.ndarray) -> list[Any]:
        order = "F" if array.flags.f_contiguous and not array.flags.c_contiguous else "C"
        tree = ["array", array.dtype.str, list(array.shape), order, array.flags.writeable]
        self.places[len(self.arrays)] = tree
        self.arrays.append(array)
        return tree

    def _python_generator(self, generator: random.Random) -> list[Any]:
        version, words, gauss = generator.getstate()
        self.arrays.append(np.array(words, "<u4"))
        names = {kind: name for name, kind in PYTHON_GENERATORS.items()}
        return [names[type(generator)], version, self(gauss)]

    def _numpy_generator(self, generator: np.random.Generator) -> list[Any]:
        kind = type(generator.bit_generator)
        if BIT_GENERATORS.get(kind.__name__) is not kind:
            raise NotPlain(generator.bit_generator)
        return ["generator", kind.__name__, self(dict(generator.bit_generator.state))]


_WRITERS: dict[type, Callable[[_Encoder, Any], list[Any]]] = {
    bytes: lambda encoder, value: ["bytes", value.hex()],
    tuple: lambda encoder, value: ["tuple", *encoder._items(value)],
    list: lambda encoder, value: ["list", *encoder._items(value)],
    dict: lambda encoder, value: ["dict", *encoder._pairs(value)],
    set: lambda encoder, value: ["set", *encoder._items(_in_order(value))],
    frozenset: lambda encoder, value: ["frozenset", *encoder._items(_in_order(value))],
    np.ndarray: _Encoder._array,
    **dict.fromkeys(PYTHON_GENERATORS.values(), _Encoder._python_generator),
    np.random.Generator: _Encoder._numpy_generator,
    Kind: lambda encoder, value: ["kind", value.name],
    Lost: lambda encoder, value: ["lost"],
    Message: lambda encoder, one: ["message", numbered(one.kind).name, *encoder._items(one[1:])],
}

CHANGEABLE = frozenset(
    (list, dict, set, np.ndarray, *PYTHON_GENERATORS.values(), np.random.Generator)
)


def _are_short(values: Sequence[Any]) -> bool:
    """Whether all values are integers that JSON can store. This is a fast path for large views."""
    return set(map(type, values)) == {int} and min(values) > -LARGEST and max(values) < LARGEST


def _in_order(values: Any) -> list[Any]:
    """Return a set as a list, sorted if possible, because the order of a set is arbitrary."""
    try:
        return sorted(values)
    except TypeError:
        return list(values)


def _with_blocks(arrays: list[np.ndarray], places: dict[int, list[Any]]) -> list[np.ndarray]:
    """Return the arrays with one block of bytes for all that overlap, and rewrite their places.

    A block takes the position of its first view. Copies are as good as views that nobody can change.
    """
    stored = dict(enumerate(arrays))
    groups = _overlapping({index: arrays[index] for index in places})
    changeable = [group for group in groups if any(arrays[i].flags.writeable for i in group)]
    for number, group in enumerate(sorted(changeable)):
        views = [stored.pop(index) for index in group]
        block, offsets = _block_of(views)
        stored[group[0]] = block
        for index, view, offset in zip(group, views, offsets, strict=True):
            layout = view.dtype.str, list(view.shape), list(view.strides), view.flags.writeable
            places[index][:] = "view", number, len(block), offset, *layout
    return [stored[index] for index in sorted(stored)]


def _overlapping(arrays: dict[int, np.ndarray]) -> list[list[int]]:
    """Return the keys of each group of arrays whose ranges of memory overlap, ascending."""
    if all(array.base is None for array in arrays.values()):
        return []
    groups: list[list[int]] = []
    end = 0
    ranges = sorted((*byte_bounds(array), key) for key, array in arrays.items() if array.size)
    for start, stop, key in ranges:
        if start >= end:
            groups.append([])
        groups[-1].append(key)
        end = max(end, stop)
    return [sorted(group) for group in groups if len(group) > 1]


def _block_of(views: list[np.ndarray]) -> tuple[np.ndarray, list[int]]:
    """Return a copy of the memory of overlapping arrays as bytes, and the offset of each in it."""
    starts, stops = zip(*map(byte_bounds, views), strict=True)
    widest = max(views, key=lambda view: view.dtype.alignment)
    origin = min(starts) - (min(starts) - widest.ctypes.data) % widest.dtype.alignment
    block = np.zeros(max(stops) - origin, np.uint8)
    offsets = [view.ctypes.data - origin for view in views]
    for view, offset in zip(views, offsets, strict=True):
        np.ndarray(view.shape, view.dtype, block, offset, view.strides)[...] = view
    return block, offsets


# Reading.


def decode(tree: Any, take: Take, make: Callable[..., Any] | None = None) -> Any:
    """Convert the result of `encode` back to plain data.

    make: puts together what `parts` has taken apart

    Raises ValueError, TypeError, LookupError or RecursionError if `tree` is not such a result.
    """
    return _Decoder(take, make)(tree)


class _Decoder:
    """Like `_Encoder`, it must not refer to itself."""

    def __init__(self, take: Take, make: Callable[..., Any] | None):
        self._take, self._make = take, make
        self._seen: list[Any] = []
        self._blocks: list[np.ndarray] = []

    def __call__(self, tree: Any) -> Any:
        if type(tree) is dict:
            raise ValueError("a JSON object is not expected here")
        return _READERS[tree[0]](self, *tree[1:]) if type(tree) is list else tree

    def _keep(self, value: Any) -> Any:
        self._seen.append(value)
        return value

    def _same(self, number: int) -> Any:
        if number < 0:
            raise ValueError("the number of an object must not be negative")
        return self._seen[number]

    def _other(self, *parts: Any) -> Any:
        if self._make is None:
            raise ValueError("only plain data are expected here")
        return self._make(*map(self, parts))

    def _list(self, *items: Any) -> list[Any]:
        made: list[Any] = self._keep([])
        made.extend(map(self, items))
        return made

    def _dict(self, *items: Any) -> dict[Any, Any]:
        made: dict[Any, Any] = self._keep({})
        for place in range(0, len(items), 2):
            key = self(items[place])
            made[key] = self(items[place + 1])
        return made

    def _set(self, *items: Any) -> set[Any]:
        made: set[Any] = self._keep(set())
        made.update(map(self, items))
        return made

    def _array(self, kind: str, shape: list[int], order: str, writeable: bool) -> np.ndarray:
        if order not in ("C", "F") or not all(type(size) is int and size >= 0 for size in shape):
            raise ValueError(f"a saved array has the invalid order {order!r} or shape {shape!r}")
        array = self._take(_array_type(kind), tuple(shape), order)
        array.flags.writeable = bool(writeable)
        return self._keep(array)

    def _view(
        self,
        number: int,
        block_bytes: int,
        offset: int,
        kind: str,
        shape: list[int],
        strides: list[int],
        writeable: bool,
    ) -> np.ndarray:
        if min(number, block_bytes, offset, *(size - 1 for size in shape)) < 0:
            raise ValueError("a saved view has a negative number or no values")
        if number == len(self._blocks):
            self._blocks.append(self._take(np.dtype(np.uint8), (block_bytes,), "C"))
        block, dtype = self._blocks[number], _array_type(kind)
        # numpy checks this too, but with integers that can overflow.
        reaches = [(size - 1) * stride for size, stride in zip(shape, strides, strict=True)]
        start = offset + sum(reach for reach in reaches if reach < 0)
        stop = offset + sum(reach for reach in reaches if reach > 0) + dtype.itemsize
        if start < 0 or stop > len(block):
            raise ValueError("a saved view reaches beyond its block")
        view = np.ndarray(shape, dtype, block, offset, strides)
        view.flags.writeable = bool(writeable)
        return self._keep(view)

    def _python_generator(
        self, kind: type[random.Random], version: int, gauss: Any
    ) -> random.Random:
        made = self._keep(kind(0))
        words = self._take(np.dtype("<u4"), (WORDS,), "C")
        made.setstate((version, tuple(words.tolist()), self(gauss)))
        return made

    def _numpy_generator(self, kind: str, state: Any) -> np.random.Generator:
        bits = BIT_GENERATORS[kind](0)
        made = self._keep(np.random.Generator(bits))
        bits.state = self(state)
        return made


_READERS: dict[str, Callable[..., Any]] = {
    "text": lambda _, digits: bytes.fromhex(digits).decode("utf-8", "surrogatepass"),
    "int": lambda _, digits: int(digits, 16),
    "float": lambda _, digits: _scalar("<f8", digits).item(),
    "number": lambda _, kind, digits: _scalar(kind, digits),
    "bytes": lambda _, digits: bytes.fromhex(digits),
    "tuple": lambda decoder, *items: tuple(map(decoder, items)),
    "list": _Decoder._list,
    "dict": _Decoder._dict,
    "set": _Decoder._set,
    "frozenset": lambda decoder, *items: frozenset(map(decoder, items)),
    "array": _Decoder._array,
    "view": _Decoder._view,
    "random": lambda decoder, *state: decoder._python_generator(random.Random, *state),
    "picker": lambda decoder, *state: decoder._python_generator(Picker, *state),
    "generator": _Decoder._numpy_generator,
    "same": _Decoder._same,
    "shared": lambda decoder, tree: decoder._keep(decoder(tree)),
    "other": _Decoder._other,
    "kind": lambda _, name: named(name),
    "lost": lambda _: LOST,
    "message": lambda decoder, kind, *rest: Message(named(kind), *map(decoder, rest)),
}


def _scalar(kind: str, digits: str) -> Any:
    return np.frombuffer(bytes.fromhex(digits), _array_type(kind), 1)[0]


def _array_type(text: str) -> np.dtype:
    if not ARRAY_TYPE.fullmatch(text):
        raise ValueError(f"{text!r} is not a supported array type")
    return np.dtype(text)
