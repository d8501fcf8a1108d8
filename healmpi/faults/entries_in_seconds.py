"""Entries of the fault plan that are placed in seconds: their checks, cycles and wording.

Second 0 is the beginning of cycle 1. A moment takes effect at the nearest beginning of a cycle. The
next beginning would be half a period late on average, and so spare algorithms with long periods.

Loss, partitions and attacks last at least one cycle.

With `faults.cycle_s`, the short options create such entries too.
"""

import copy
import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from healmpi import streams
from healmpi.faults.kinds import FAULTS, NO_END, SHORTEST, Bursts, Churn, Crash

FIELDS = ("at_s", "until_s", "every_s")

_MICRO = 1_000_000  # whole microseconds keep sums such as 0.1 + 0.2 exact


def is_timed(event: Any) -> bool:
    """Whether an entry is placed in seconds."""
    bursts = event.kind == Bursts.name and event.mtbf_s
    return bool(event.at_s or event.until_s or event.every_s or bursts)


def counts_cycles(event: Any, last_cycle: int = NO_END) -> bool:
    """Whether the seconds at which an entry acts depend on the period. last_cycle: of the run."""
    if event.restart_after or event.mtbf_cycles:
        return True
    if is_timed(event):
        return False
    if FAULTS[event.kind].lasts:
        return bool(event.cycle > 1 or event.last_cycle < last_cycle)
    return bool(max(event.cycle, event.last_cycle) > 1)


def converted(event: Any, cycle_s: float) -> Any:
    """Return an entry of the short options in seconds, if each of its cycles takes so long."""
    if not counts_cycles(event):
        return event
    seconds = {"at_s": (event.cycle - 1) * cycle_s}
    if event.restart_after:
        seconds["restart_after_s"] = event.restart_after * cycle_s
    last = 0 if event.last_cycle == NO_END else event.last_cycle
    if FAULTS[event.kind].lasts:
        seconds["until_s"] = last * cycle_s
    elif event.last_cycle > event.cycle:
        seconds |= {"every_s": cycle_s, "until_s": max(0, last - 1) * cycle_s}
    return replace(event, cycle=1, last_cycle=0, restart_after=0, **seconds)


def check(event: Any) -> None:
    """Raise UsageError if the seconds of an entry make no sense."""
    if not is_timed(event):
        return
    for name, default in (("cycle", 1), ("last_cycle", 0)):
        if getattr(event, name) != default:
            allowed = "an entry is placed either in cycles or in seconds; use at_s and until_s"
            raise event.refusal(name, allowed)
    if event.until_s and event.until_s <= event.at_s:
        allowed = f"expected 0 (the end of the run), or more than at_s ({event.at_s:g})"
        raise event.refusal("until_s", allowed)
    if 0 < event.every_s < SHORTEST:
        raise event.refusal("every_s", f"expected 0 (once), or at least {SHORTEST}")
    if event.every_s and event.mtbf_s:
        allowed = "expected 0 with mtbf_s, which repeats the crash at random moments"
        raise event.refusal("every_s", allowed)
    if not FAULTS[event.kind].lasts:
        if event.until_s and not (event.every_s or event.mtbf_s):
            how = "every_s" if event.kind == Churn.name else "every_s or mtbf_s"
            what = "a crash" if event.kind == Crash.name else event.kind
            raise event.refusal("until_s", f"{what} happens at one moment; to repeat it, set {how}")
    elif event.every_s and not 0 < event.until_s - event.at_s < event.every_s:
        allowed = "expected the second at which the fault first ends, before it begins again at"
        raise event.refusal("until_s", f"{allowed} {event.at_s + event.every_s:g} (at_s + every_s)")


def cycle_of(moment_s: float, cycle_s: float) -> int:
    """Return the cycle whose beginning is nearest to a moment; the later one of two."""
    period = round(_MICRO * cycle_s)
    return 1 + (round(_MICRO * moment_s) + period // 2) // period


def due(
    event: Any, cycle: int, cycle_s: float, seed: int, index: int, end_s: float = math.inf
) -> Iterator[tuple[int, Any]]:
    """Yield the occurrences of an entry that are due in a cycle.

    Each is its number, from 0, and the entry with the cycles of that occurrence.

    - index: position of the entry in the plan
    - end_s: see `begun`
    """
    kind = FAULTS[event.kind]
    if event.mtbf_s:
        numbers: Any = _at_random(event, cycle, cycle_s, streams.picker(seed, "failures", index))
    else:
        before, by_now = (begun(event, one, cycle_s, end_s) for one in (cycle - 1, cycle))
        # Of a lasting fault only the latest occurrence counts, so that it never adds to itself.
        numbers = range(max(0, by_now - 1) if kind.lasts else before, by_now)
    for number in numbers:
        first = last = cycle
        if kind.lasts:
            later = number * event.every_s
            first = cycle_of(event.at_s + later, cycle_s)
            last = cycle_of(event.until_s + later, cycle_s) - 1 if event.until_s else NO_END
        # A copy is not checked again: users cannot give both cycles and seconds.
        placed = copy.copy(event)
        object.__setattr__(placed, "cycle", first)
        object.__setattr__(placed, "last_cycle", max(first, last))
        if kind.is_due(placed, cycle):
            yield number, placed


def begun(event: Any, cycle: int, cycle_s: float, end_s: float = math.inf) -> int:
    """Return how many occurrences of an entry begin in this cycle or earlier.

    end_s: the end of the run. Its last cycle takes all that are left before then, so that their
    total does not depend on the period.
    """
    period, first, until, every = (
        round(_MICRO * one) for one in (cycle_s, event.at_s, event.until_s, event.every_s)
    )
    latest = cycle * period - period // 2 - 1
    if end_s < math.inf and cycle * period >= round(_MICRO * end_s):
        latest = round(_MICRO * end_s) - 1
    if until and not FAULTS[event.kind].lasts:
        latest = min(latest, until)
    if latest < first:
        return 0
    return 1 + (latest - first) // every if every else 1


def _at_random(event: Any, cycle: int, cycle_s: float, rng: streams.Picker) -> Iterator[int]:
    """Yield the numbers of the random moments that belong to a cycle."""
    number, moment = 0, event.at_s + rng.expovariate(1.0 / event.mtbf_s)
    while moment <= (event.until_s or moment) and (found := cycle_of(moment, cycle_s)) <= cycle:
        if found == cycle:
            yield number
        number, moment = number + 1, moment + rng.expovariate(1.0 / event.mtbf_s)


def wording(event: Any) -> str:
    """Return the moments of an entry, for example 'at 20 s' or 'every 30 s from 20 s'."""
    first, last, every = (f"{getattr(event, name):.10g}" for name in FIELDS)
    lasts = FAULTS[event.kind].lasts
    if not (lasts or event.every_s or event.mtbf_s):
        return f"at {first} s"
    span = f"{first}-{last} s" if event.until_s else f"from {first} s"
    if not event.every_s:
        return span
    return f"{span} and again every {every} s" if lasts else f"every {every} s {span}"
