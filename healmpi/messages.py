"""Messages between nodes, and their kinds.

A message is small and immutable. Its payload is None, a tuple of ids, or a float32 vector that is
never changed after it was sent, so within a process it is passed by reference. `number` is the only
scalar in a message; its meaning depends on the kind.

A kind is declared where it is used: `MODEL = kind("model", carries_model=True)`. Its number is its
position in the order of declarations; all ranks of a run check that they agree on it. Results
store the names.
"""

import functools
import sys
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import numpy as np

HEADER_BYTES = 32
"""Size in bytes of the header of a message between ranks (transport/wire.py)."""

PACKET_BYTES = 1500
"""On a simulated link, messages up to this size do not wait for others."""

PACKET_IDS = PACKET_BYTES // 4

APPENDED_MASK = 2**30 - 1
"""With `Kind.appends_ids`, these bits of a message's number count the ids."""

MOST_KINDS = 255
"""Largest number of kinds. A message has one byte for the kind, and 255 has a special meaning."""

LONGEST_NAME = 16
"""Largest length of a kind's name, in ASCII characters, as stored in the results."""


class Commitment(NamedTuple):
    """An obligation of the receiver of a message to enter a hub group, see node.EnterGroup.

    The payload of such a message lists the members, then their weights.
    """

    epoch: int
    members: tuple[int, ...]
    weights: tuple[int, ...]
    reused: bool
    checked: bool = False


VIEW, ASKERS = "view", "askers"
"""What the ids in a message mean: the view of the sender, or the nodes that have asked for it."""

CLIENTS, HUBS = "clients", "hubs"
"""Whom a hub or server sends a model to: its clients, or other hubs."""


class Kind(int):
    """A kind of message: an integer with a name.

    - carries_model: the payload is a model, or a part of one
    - promises: the sender promises to take part in a hub group
    - commitment: returns the group that the receiver of a message must enter; None: there is none
    - ids_mean: VIEW or ASKERS if the ids in the payload have this meaning, otherwise ''
    - serves: CLIENTS or HUBS if a hub or server sends a model to these receivers, otherwise ''
    - weighs: a positive `number` is the weight of the sender's average among hubs
    - appends_ids: the vector ends with the bits of some ids, which are no part of the model. They do
      not grow with `network.model_mb`, and no attack alters them
    - holds_integers: the last of these ids counts words before them that hold integers, such as
      indices. They grow with `network.model_mb`, but no codec or attack alters them
    """

    name: str
    carries_model: bool
    promises: bool
    commitment: Callable[[Message], Commitment] | None
    ids_mean: str
    serves: str
    weighs: bool
    appends_ids: bool
    holds_integers: bool

    def __repr__(self) -> str:
        return self.name

    def __reduce__(self) -> tuple[Any, ...]:
        return named, (self.name,)


_DECLARED: dict[str, Kind] = {}
KIND_OF: dict[int, Kind] = {}
"""All declared kinds by number."""

_DECLARED_BY: dict[str, tuple[Any, Any]] = {}
"""For each name of a kind: the name of the module that declared it, and the code that did."""


def kind(
    name: str,
    *,
    carries_model: bool = False,
    promises: bool = False,
    commitment: Callable[[Message], Commitment] | None = None,
    ids_mean: str = "",
    serves: str = "",
    weighs: bool = False,
    appends_ids: bool = False,
    holds_integers: bool = False,
) -> Kind:
    """Declare a kind of message, or return the one that was declared with this name.

    A notebook, or a module that is loaded again, may give a kind of its own new properties. Raises
    ValueError if the name is invalid, or was declared elsewhere with other properties.
    """
    known, caller = _DECLARED.get(name), sys._getframe(1)
    home, code = caller.f_globals.get("__name__"), caller.f_code
    meaning = {
        "carries_model": carries_model,
        "promises": promises,
        "commitment": commitment,
        "ids_mean": ids_mean,
        "serves": serves,
        "weighs": weighs,
        "appends_ids": appends_ids,
        "holds_integers": holds_integers,
    }
    if known is not None:
        if vars(known) == meaning | {"name": name}:
            return known
        first_home, first_code = _DECLARED_BY[name]
        if home != first_home or (code is first_code and home != "__main__"):
            raise ValueError(
                f"messages of kind {name!r} are already declared with different properties"
            )
    if not (name.isascii() and name.isidentifier() and len(name) <= LONGEST_NAME):
        raise ValueError(
            f"{name!r} is not a valid name for a message kind; use a Python identifier of at most "
            f"{LONGEST_NAME} ASCII characters"
        )
    if known is None and len(KIND_OF) >= MOST_KINDS:
        raise ValueError(f"there are already {MOST_KINDS} kinds of messages, which is the limit")
    made = Kind(len(KIND_OF) if known is None else known)
    vars(made).update(meaning, name=name)
    _DECLARED_BY[name] = home, code
    put_in_force([made])
    return made


def put_in_force(kinds: Iterable[Kind]) -> None:
    """Let these kinds stand for their names and numbers, in place of other declarations."""
    for one in kinds:
        _DECLARED[one.name] = KIND_OF[int(one)] = one


def named(name: str) -> Kind:
    """Return the kind with this name. Raises KeyError."""
    return _DECLARED[name]


def numbered(number: int) -> Kind:
    """Return the kind with this number. Raises KeyError."""
    return KIND_OF[number]


def kind_count() -> int:
    """Return the number of declared kinds."""
    return len(KIND_OF)


MODEL = kind("model", carries_model=True)
"""A node's model for a hub, a server or a neighbour.

payload: float32 [size]. number: its meaning depends on the rule.
"""

GROUP_REDUCTION = kind("group_reduction", carries_model=True)
"""Stands for the average in a hub group. It is an MPI collective, so no such message is sent.

Results count the messages that the hubs would have sent without the collective.
"""

PROOF = kind("proof")
"""Announces a proof of the ledger (ledger/members.py).

payload: the SHA-256 of the proof, as 8 ids. number: the node that it proves false.
"""


class Lost:
    """Replaces the payload of a message that the network has lost.

    The fault boundary of the receiver counts it and drops it.
    """

    def __repr__(self) -> str:
        return "LOST"


LONGEST_WAY = 2**37
"""Longest transit time in ticks, 38 hours of simulated time. A slower message is lost."""

LOST = Lost()


class Message(NamedTuple):
    """A message between nodes.

    - kind: a Kind, or its number
    - source, target: ids of the nodes
    - cycle: cycle of the sender
    - tick: when it was sent
    - payload: None, a tuple of ids, or float32 [size]
    - number: an integer whose meaning depends on the kind
    """

    kind: int
    source: int
    target: int
    cycle: int
    tick: int
    payload: Any = None
    number: int = 0


message_of = functools.partial(tuple.__new__, Message)
"""Creates a message from the tuple of its fields, in half the time of Message(...)."""


def counts_as_model(message: Message) -> bool:
    """Whether the payload grows with `network.model_mb`: floats always, ids if their kind says so."""
    if type(message.payload) is tuple:
        return KIND_OF[message.kind].carries_model
    return message.payload is not None and message.payload is not LOST


def appended_ids(message: Message) -> int:
    """The number of ids at the end of a message's vector."""
    return message.number & APPENDED_MASK if KIND_OF[message.kind].appends_ids else 0


def _words_after_values(message: Message) -> int:
    count = appended_ids(message)
    if count and KIND_OF[message.kind].holds_integers:
        count += int(message.payload[-1:].view(np.uint32)[0])
    return count


def values_in(message: Message) -> np.ndarray:
    """The vector of a message without appended ids and integers."""
    count = _words_after_values(message)
    return message.payload[:-count] if count else message.payload


def with_values(message: Message, values: np.ndarray) -> Message:
    """The message with other values, and the same appended ids and integers."""
    if count := _words_after_values(message):
        values = np.concatenate((values, message.payload[-count:]))
        values.flags.writeable = False
    return message._replace(payload=values)


def to_each(
    targets: Iterable[int],
    kind: int,
    source: int,
    cycle: int,
    tick: int,
    payload: Any = None,
    number: int = 0,
) -> list[Any]:
    """Return a list with one copy of the message for each target."""
    return [message_of((kind, source, target, cycle, tick, payload, number)) for target in targets]
