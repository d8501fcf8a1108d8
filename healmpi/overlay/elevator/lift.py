"""Lift: all nodes replace their hubs by pseudo-random nodes in the same cycle.

Source: M. A. Legheraba's PhD thesis, chapter 4, and "LIFT: Byzantine Resilient Hub-Sampling", arXiv
2601.20368. The sorted ids of the hubs are the seed, so nodes with the same hubs get the same new
hubs without a message. The old hubs become ordinary nodes and can become hubs again.
"""

import hashlib
from collections.abc import Callable, Iterator, Sequence

JAVA = "java"
SHA256 = "sha256"

MULTIPLIER = 0x5DEECE66D
INCREMENT = 0xB
MASK = 2**48 - 1
"""Constants of java.util.Random."""


def successors(hubs: Sequence[int], nodes: int, generator: str) -> list[int]:
    """Return as many distinct ids below `nodes` as there are hubs, computed from the hubs' ids.

    generator: a key of GENERATORS.
    """
    new_hubs: dict[int, None] = {}
    draws = GENERATORS[generator]("".join(map(str, sorted(hubs))), nodes)
    while len(new_hubs) < len(hubs):
        new_hubs[next(draws)] = None
    return list(new_hubs)


def _java(seed: str, bound: int) -> Iterator[int]:
    """Yield nextInt(bound) of java.util.Random, as published.

    The seed is the concatenated ids, of which the generator keeps 48 bits.
    """
    state = (int(seed) ^ MULTIPLIER) & MASK
    while True:
        state = (state * MULTIPLIER + INCREMENT) & MASK
        bits = state >> 17
        if bound & (bound - 1) == 0:
            yield bound * bits >> 31
        elif bits - bits % bound + bound - 1 < 2**31:
            yield bits % bound


def _sha256(seed: str, bound: int) -> Iterator[int]:
    """Yield numbers below `bound` from a cryptographic generator.

    To influence them, an attacker can only try many sets of hubs.
    """
    number = 0
    while True:
        digest = hashlib.sha256(f"{seed} {number}".encode()).digest()
        yield int.from_bytes(digest[:16], "big") * bound >> 128
        number += 1


GENERATORS: dict[str, Callable[[str, int], Iterator[int]]] = {JAVA: _java, SHA256: _sha256}
