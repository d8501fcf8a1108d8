"""Says whether results are those of a benchmark class (docs/classes.md).

A run that is started as a class records a `Claim`, with the rules that it breaks. suites/classes.py
finds these. What is known only at the end of the run, such as the verdict, is added here:

    class C, revision 2
    part of class S, revision 1: 3 of its 99 runs
    not class C, because model.hidden = [8] (the class has [3500, 3500, 3500])

A file without a claim belongs to no class.
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from . import printable
from .schema import CLASS, COMPUTED_DIFFERENTLY

MAIN = "main"
"""The name of the main job among the classes."""

MOST_BREACHES = 5
"""A sentence names no more broken rules than this."""

_EARLIER = "before it was resumed, "


@dataclass(frozen=True, slots=True)
class Claim:
    """The class as which a run was started.

    - name: such as 'C', or MAIN
    - run: the class's name for this run
    - runs: how many different runs make the whole class
    - breaches: each rule that the run breaks, in words that can follow 'because'
    """

    name: str
    revision: int
    run: str
    runs: int
    breaches: tuple[str, ...] = ()

    @property
    def text(self) -> str:
        """The claim as results store it, see schema.CLASS."""
        return json.dumps(asdict(self))

    @property
    def title(self) -> str:
        """What sentences call the class."""
        return "the main job" if self.name == MAIN else f"class {self.name}"

    def breaking(self, *breaches: str) -> Claim:
        """A copy with further breaches, each of them once."""
        return replace(self, breaches=tuple(dict.fromkeys([*self.breaches, *breaches])))

    def continuing(self, earlier: Claim | None) -> Claim:
        """The claim of a resumed run. What its earlier jobs have broken stays broken."""
        if earlier is None or (earlier.name, earlier.revision) != (self.name, self.revision):
            return self.breaking(f"it began as another run than this revision of {self.title}")
        mended = [breach for breach in earlier.breaches if breach not in self.breaches]
        return self.breaking(*(_EARLIER + breach.removeprefix(_EARLIER) for breach in mended))


def parsed(text: str) -> Claim:
    """The claim that has this `Claim.text`."""
    stored = json.loads(text)
    return Claim(
        name=printable(str(stored["name"])),
        revision=int(stored["revision"]),
        run=printable(str(stored["run"])),
        runs=int(stored["runs"]),
        breaches=tuple(printable(str(breach)) for breach in stored["breaches"]),
    )


def stored_in(provenance: Mapping[str, Any]) -> Claim | None:
    """The claim among the attributes of /provenance; None if there is none that can be read."""
    try:
        return parsed(provenance[CLASS])
    except KeyError, TypeError, ValueError, OverflowError, RecursionError:
        return None


def of_results(provenance: Mapping[str, Any], is_complete: bool, is_valid: bool) -> Claim | None:
    """The claim of a results file, with the breaches that show only at the end of its run."""
    claim = stored_in(provenance)
    if claim is None:
        return None
    if COMPUTED_DIFFERENTLY in provenance:
        claim = claim.breaking("it was resumed by a version that computes it differently")
    if not is_complete:
        return claim.breaking("the run is not complete")
    return claim if is_valid else claim.breaking("the run is not VALID")


def statement(claims: Sequence[Claim]) -> str:
    """Say whether runs are their class, a part of it, or not the class.

    - claims: one or more, of the same class and revision
    """
    first = claims[0]
    counts = Counter(breach for claim in claims for breach in claim.breaches)
    if counts:
        reasons = [
            breach if count == len(claims) else f"in {count} of {len(claims)} runs, {breach}"
            for breach, count in counts.most_common(MOST_BREACHES)
        ]
        if len(counts) > MOST_BREACHES:
            reasons.append(f"and {len(counts) - MOST_BREACHES} more")
        return f"not {first.title}, because {'; '.join(reasons)}"
    whole = f"{first.title}, revision {first.revision}"
    present = len({claim.run for claim in claims})
    return (
        whole if present >= first.runs else f"part of {whole}: {present} of its {first.runs} runs"
    )
