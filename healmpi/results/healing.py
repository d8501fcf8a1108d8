"""Decides whether the overlay has healed after the last fault, and how soon (docs/faults.md).

The count begins with the cycle of the last crash, restart or churn, or with the first cycle after
a partition, message loss or attack. A run that is whole at the end of that cycle has taken 1 cycle.
What *whole* means depends on the topology, see HEALED_BY.
"""

from collections.abc import Iterator, Mapping

import numpy as np

from healmpi import streams
from healmpi.overlay.pieces import pieces_of
from healmpi.results.survey import Survey
from healmpi.results.upgrade import Upgraded
from healmpi.results.writer import row_ranges
from healmpi.settings import plural

HEALED_BY = "healed_by"
"""Attribute of `provenance`: SAME_HUBS, LINKS or LINKS_IN_TURN."""

SAME_HUBS = "hubs"
"""All live nodes name the same hubs, as many as intended, and just these act as hubs."""

LINKS = "links"
"""The views link all live nodes, from this cycle until the end of the run."""

LINKS_IN_TURN = "links in turn"
"""For a sequence of graphs: those since the last fault together link all live nodes."""


def hash_of_hubs(hubs: np.ndarray, is_hub: np.ndarray) -> np.ndarray:
    """Return `hubs_hash`, which does not depend on the order of the hubs: uint32 [...].

    - hubs: ids, int [..., any]; -1 stands for a hub that has left
    - is_hub: which of these places count, bool [..., any]
    """
    words = streams.words(np.uint64(1), hubs.astype(np.int64)).astype(np.uint32)
    hashes: np.ndarray = np.where(is_hub, words, np.uint32(0)).sum(axis=-1, dtype=np.uint32)
    return hashes


def figures(file: Upgraded, survey: Survey) -> dict[str, float]:
    """The figures of merit about healing; none if no fault has hit, or it was not recorded."""
    start = _first_row_after_faults(file, survey)
    if start is None:
        return {}
    found: dict[str, float] = {"cycles_after_faults": len(survey.cycles) - start}
    if start == len(survey.cycles):
        return found
    row = _first_whole_row(file, start)
    found["healed"] = row is not None
    if row is not None:
        found["cycles_to_heal"] = row - start + 1
        if np.isfinite(survey.times[row]):
            found["seconds_to_heal"] = survey.times[row] - (survey.times[start - 1] if start else 0)
    return found


def sentence(figures_of_merit: Mapping[str, float], has_hubs: bool) -> str:
    """Say whether a run has healed; '' if it has no such figures."""
    if "cycles_after_faults" not in figures_of_merit:
        return ""
    if "healed" not in figures_of_merit:
        return "healing: not measured, since faults lasted until the end"
    if not figures_of_merit["healed"]:
        cycles = plural(int(figures_of_merit["cycles_after_faults"]), "cycle")
        state = "had not agreed on their hubs" if has_hubs else "were in pieces"
        return f"NOT HEALED: {cycles} after the last fault, the live nodes {state}"
    state = "agreed on their hubs" if has_hubs else "were connected"
    took = plural(int(figures_of_merit["cycles_to_heal"]), "cycle")
    if "seconds_to_heal" in figures_of_merit:
        took += f" ({figures_of_merit['seconds_to_heal']:.3g} s)"
    return f"healed: {took} after the last fault, all live nodes {state}"


def _first_row_after_faults(file: Upgraded, survey: Survey) -> int | None:
    """The row of /cycles with which the count begins; None if there is no count.

    It is the number of rows if faults lasted until the end.
    """
    disturbed = file["cycles/disturbed"][:]
    count = len(disturbed)
    if not count or HEALED_BY not in file["provenance"].attrs:
        return None
    hit = file["faults/cycle"][:][file["faults/kind"][:] != b"none"]
    events = [*(hit - survey.cycles[0]).tolist(), *survey.arrivals_and_departures]
    ends = (np.flatnonzero(disturbed > 0) + 1).tolist()
    if not events and not ends:
        return None
    is_attacked = survey.attacks.byzantine(survey.cycles[-1:])[0] & (file["cycles/alive"][-1] != 0)
    if is_attacked.any() or max(events, default=-1) >= count - 1:
        return count
    start = max(events + ends)
    # An earlier version may have begun the run, and not have recorded when its faults ended.
    return None if disturbed[max(0, start - 1)] < 0 else start


def _first_whole_row(file: Upgraded, start: int) -> int | None:
    """The first row from `start` on in which the overlay is whole; None if there is none."""
    criterion = file["provenance"].attrs[HEALED_BY]
    if criterion == LINKS_IN_TURN:
        return _first_linked_row(file, start)
    if criterion == SAME_HUBS:
        is_whole = np.concatenate([_have_same_hubs(file, rows) for rows in _blocks(file, start)])
    else:
        is_linked = np.concatenate([_are_linked(file, rows) for rows in _blocks(file, start)])
        # Old entries of a view can seem to link pieces, and then vanish.
        is_whole = np.logical_and.accumulate(is_linked[::-1])[::-1]
    return start + int(is_whole.argmax()) if is_whole.any() else None


def _blocks(file: Upgraded, start: int) -> Iterator[slice]:
    """The rows of /cycles from `start` on, in blocks."""
    for first, stop in row_ranges([file["cycles/piece"], file["cycles/hubs_hash"]]):
        if stop > start:
            yield slice(max(first, start), stop)


def _have_same_hubs(file: Upgraded, rows: slice) -> np.ndarray:
    alive = file["cycles/alive"][rows] != 0
    is_hub = alive & (file["cycles/is_hub"][rows] != 0)
    acting = hash_of_hubs(np.arange(alive.shape[1]), is_hub)
    agree = ((file["cycles/hubs_hash"][rows] == acting[:, None]) | ~alive).all(axis=1)
    intended = np.minimum(int(file.attrs["hub_count"]), alive.sum(axis=1))
    are_enough = is_hub.sum(axis=1) >= np.maximum(1, intended)
    is_alone = alive.sum(axis=1) == 1  # it cannot tell the death of all others from an outage
    is_whole: np.ndarray = (agree & are_enough) | is_alone
    return is_whole


def _are_linked(file: Upgraded, rows: slice) -> np.ndarray:
    piece = file["cycles/piece"][rows]
    largest = piece.max(axis=1)
    is_one: np.ndarray = ((piece == largest[:, None]) | (piece < 0)).all(axis=1) & (largest >= 0)
    return is_one


def _first_linked_row(file: Upgraded, start: int) -> int | None:
    live = np.flatnonzero(file["cycles/alive"][start])
    nodes = int(file.attrs["nodes"])
    joined = np.arange(nodes)
    for row in range(start, len(file["cycles/cycle"])) if live.size else ():
        piece = file["cycles/piece"][row]
        links = np.stack((joined[live], joined[piece[live]]))
        joined = pieces_of(nodes, links[:, piece[live] >= 0])[joined]
        if (joined[live] == joined[live[0]]).all():
            return row
    return None
