"""Decides whether a results file is valid, from the file alone.

VALID means that the run is complete and consistent, not that it has learned well. A run with poor
accuracy is valid. A run that lost a message without recording why is INVALID.
"""

from collections.abc import Sequence
from typing import NamedTuple

import h5py
import numpy as np

from healmpi.results import (
    baselines,
    caveats,
    class_claim,
    custom_rule,
    figures_of_merit,
    headline,
    privacy,
)
from healmpi.results.hosting import as_index, of_ranks
from healmpi.results.schema import (
    COMPUTED_DIFFERENTLY,
    EARLIER,
    RANK_STATES,
    FigureOfMerit,
    bounded,
)
from healmpi.results.survey import Survey, of_each_rank
from healmpi.results.upgrade import Upgraded
from healmpi.results.writer import BLOCK_BYTES

MOST_NAMED = 5

_NOT_FINITE = "loss values of live nodes are not finite"

BUSY_SHARE = 0.1
"""Real time: allowed lateness of deadlines, as a share of the nodes' shortest timeout.

If more than 1 % of a rank's deadlines are later than this, the run measures the load of the machine
instead of the algorithm.
"""

LATE_SHARE = 0.05
"""Real time: allowed share of the messages between ranks that take longer than nodes wait."""


class Conclusion(NamedTuple):
    """The verdict and the figures of merit of a merged file.

    - reasons: why it is INVALID, one sentence each; empty: it is VALID
    - notes: remarks that do not affect the verdict. For a class, the first says whether the run
      has kept its rules
    - figures: the figures of merit that the run has, in the order of schema.FIGURES
    """

    reasons: list[str]
    notes: list[str]
    figures: list[FigureOfMerit]


def conclude(stored: h5py.Group) -> Conclusion:
    """Evaluate an open merged file, which need not have a group `summary` yet."""
    file = Upgraded(stored)
    survey = Survey(file)
    diverged, notes = _diverged(survey)
    spent, remarks = privacy.conclude(file)
    notes += _history(file) + remarks + custom_rule.notes(file)
    notes += headline.notes(file) + caveats.handicaps_in(file["provenance"].attrs)
    figures = figures_of_merit.compute(file, survey, spent)
    notes += baselines.notes({one.name: one.value for one in figures})
    reasons = _reasons(file, survey, diverged)
    if claim := class_claim.of_results(
        file["provenance"].attrs, file.attrs["complete"], not reasons
    ):
        notes.insert(0, class_claim.statement([claim]))
    return Conclusion(reasons, notes, figures)


def has_diverged(reasons: Sequence[str]) -> bool:
    """Whether divergence is among the reasons why a run is INVALID."""
    return any(_NOT_FINITE in reason for reason in reasons)


def _history(file: Upgraded) -> list[str]:
    """Notes on a run that was resumed with another version or number of ranks."""
    known = file["provenance"].attrs
    texts = {
        COMPUTED_DIFFERENTLY: "a later version of healmpi has computed this run differently {}",
        EARLIER: "the run was resumed, and its times include those of its earlier jobs ({})",
    }
    return [text.format(known[name]) for name, text in texts.items() if name in known]


def _reasons(file: Upgraded, survey: Survey, diverged: list[str]) -> list[str]:
    # After an interruption or the death of a rank, the parts end at different points. The
    # message counts then need not add up.
    has_deaths = any(of_each_rank(file, name).any() for name in ("killed", "returned"))
    unbalanced = _unbalanced(file, survey) if file.attrs["complete"] and not has_deaths else []
    found = [
        *_incomplete(file),
        *_unfinished(file),
        *unbalanced,
        *_contradictions(file),
        *diverged,
        *_too_busy(file),
        *_too_late(file),
    ]
    return bounded([*found, *(f"audit: {reason}" for reason in file.attrs["audit_reasons"])])


def _too_busy(file: Upgraded) -> list[str]:
    """Ranks that have missed their deadlines in real time."""
    late, timeout = of_each_rank(file, "late_p99_us"), int(of_each_rank(file, "timeout_us").max())
    ranks = np.flatnonzero(late > BUSY_SHARE * timeout)
    if not timeout or not ranks.size:
        return []
    return [
        f"{_named('rank', ranks)} {'was' if len(ranks) == 1 else 'were'} too busy to measure: 1 % "
        f"of the deadlines were missed by {late[ranks].min() / 1000:.1f} ms or more; the limit is "
        f"{BUSY_SHARE * timeout / 1000:.1f} ms, a tenth of the shortest timeout. Use fewer nodes "
        "on each rank or a longer clock.slack_ms"
    ]


def _too_late(file: Upgraded) -> list[str]:
    share = figures_of_merit.late_share(file).get("late_share", 0.0)
    if share <= LATE_SHARE:
        return []
    start, most = (
        of_each_rank(file, f"round_trip{name}_us").max() / 1000 for name in ("", "_most")
    )
    return [
        f"{100 * share:.0f} % of the messages between ranks came too late; the limit is "
        f"{100 * LATE_SHARE:.0f} %. A round trip took {start:.1f} ms before the run and up to "
        f"{most:.1f} ms during it. Use a longer clock.period_s or clock.slack_ms"
    ]


def _incomplete(file: Upgraded) -> list[str]:
    states, counts = file["ranks/state"][:], file["ranks/node_count"][:]
    found = []
    for state, text in (
        ("missing", "left no part file"),
        ("unreadable", "left a part file that cannot be read"),
    ):
        if (ranks := np.flatnonzero(states == RANK_STATES.index(state))).size:
            found.append(f"{_named('rank', ranks)} {text}")
    for rank, what in enumerate(of_each_rank(file, "damage").tolist()):
        if what:
            found.append(f"the part of rank {rank} {what.decode(errors='replace')}")
    if (lost := file.attrs["nodes"] - int(counts.sum())) > 0:
        found.append(f"{lost} of {file.attrs['nodes']} nodes have no readable part")
    if not file.attrs["complete"]:
        found.append(
            f"the run is not complete: {file['cycles/cycle'].shape[0]} cycles were recorded "
            "in all parts"
        )
    return found


def _unfinished(file: Upgraded) -> list[str]:
    """Ranks that ended early although some of their nodes were alive."""
    alive = file["cycles/alive"]
    if not alive.shape[0]:
        return ["no cycle was recorded"]
    last, found = alive[-1] != 0, []
    states, survived = file["ranks/state"][:], file["ranks/survivors_finished"][:] != 0
    first, count = file["ranks/first_node"][:], file["ranks/node_count"][:]
    hosted = of_ranks(file["provenance"].attrs, len(last), first.tolist(), count.tolist())
    for what, ended in (
        ("did not finish despite having live nodes", states == RANK_STATES.index("unfinished")),
        (
            "reported that some live nodes did not finish",
            (states == RANK_STATES.index("finished")) & ~survived,
        ),
    ):
        ranks = [
            rank for rank in np.flatnonzero(ended).tolist() if last[as_index(hosted[rank])].any()
        ]
        if ranks:
            found.append(f"{_named('rank', ranks)} {what}")
    return found


def _unbalanced(file: Upgraded, survey: Survey) -> list[str]:
    lost = survey.sent - survey.accepted - survey.dropped
    names = [name.decode() for name in file["cycles/kind"][:].tolist()]
    found = []
    for kind in np.flatnonzero(lost):
        sums = (
            f"{survey.sent[kind]} sent, {survey.accepted[kind]} accepted, "
            f"{survey.dropped[kind]} dropped"
        )
        found.append(
            f"{names[kind]} messages: {sums}, {abs(lost[kind])} "
            f"{'unaccounted for' if lost[kind] > 0 else 'too many'}"
        )
    return found


def _contradictions(file: Upgraded) -> list[str]:
    """Groups for which two reports contain different members."""
    epochs, table = file["groups/epoch"][:], file["groups/members"]
    step = max(1, BLOCK_BYTES // (4 * max(1, table.shape[1])))
    long_lists = file["groups"].get("long_list", np.zeros(len(epochs)))[:].tolist()
    members_of: dict[int, int] = {}
    wrong: dict[int, None] = {}
    for start in range(0, len(epochs), step):
        rows = slice(start, start + step)
        for epoch, row, long in zip(
            epochs[rows].tolist(), table[rows], long_lists[rows], strict=True
        ):
            # Store hashes, since a file can contain millions of reports.
            members = hash((row.tobytes(), long))
            if members_of.setdefault(epoch, members) != members:
                wrong[epoch] = None
    return [f"the member lists reported for group {_list(list(wrong))} differ"] if wrong else []


def _diverged(survey: Survey) -> tuple[list[str], list[str]]:
    """Losses that are NaN or infinity, as reasons for INVALID or as notes.

    If a Byzantine node was active by then, they are only notes, since attacks can destroy models.
    """
    if not survey.diverged:
        return [], []
    what, cycle, node = survey.first_diverged
    text = (
        f"{survey.diverged} {_NOT_FINITE}; the first is the {what} of node {node} in cycle {cycle}"
    )
    if survey.attacks.first_cycle <= cycle:
        return [], [f"{text}, after a Byzantine attack had begun"]
    return [text], []


def _named(word: str, numbers: Sequence[int] | np.ndarray) -> str:
    return f"{word}{'' if len(numbers) == 1 else 's'} {_list([int(number) for number in numbers])}"


def _list(numbers: list[int]) -> str:
    text = ", ".join(str(number) for number in numbers[:MOST_NAMED])
    return text if len(numbers) <= MOST_NAMED else f"{text} and {len(numbers) - MOST_NAMED} more"
