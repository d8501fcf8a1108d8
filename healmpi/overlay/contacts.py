"""Contacts: a few addresses that a node gets when it joins, and never forgets.

Views hold only recent peers, so the sides of a partition forget each other. Contacts are a uniform
sample of all members and stay as they are, so they still link the sides afterwards. A list of the
peers that have fallen silent would not do: later crashes push the other side out of it, and with
one hub Elevator can split while every node answers.

Members that are down are drawn too. Under true churn, all whom such a node knows may have left
when it returns, and it must then be found by younger nodes.
"""

from healmpi import streams
from healmpi.overlay.sampling import key_of, random_numbers, sample, sample_numbers
from healmpi.overlay.topology import Start

CONTACTS = 20
"""Number of contacts of a node, whatever the size of its view."""


def contacts_key(seed: int) -> int:
    """Return the random key from which all contacts of a run are drawn."""
    return streams.whole(seed, "contacts")


def draw_contacts(key: int, start: Start) -> tuple[int, ...]:
    """Return the contacts of a new node: distinct ids of other nodes that accept connections."""
    numbers = random_numbers(key_of(key, start.cycle, start.node, 0), sample_numbers(CONTACTS))
    drawn = sample(numbers, [start.sorted_known, start.down], (start.node,), CONTACTS)
    return tuple(contact for contact in drawn if contact not in start.unreachable)
