"""Decides whether a results file is valid, and computes the figures of merit, from the file alone.

VALID means that the run is complete and consistent, not that it has learned well. A run with poor
accuracy is valid. A run that lost a message without recording why is INVALID.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import h5py
import numpy as np

from healmpi.faults.kinds import ATTACK_ENDED, RESTART, Byzantine
from healmpi.results import baselines, caveats, custom_rule, headline, privacy
from healmpi.results.hosting import as_index, of_ranks
from healmpi.results.integrity import Opened
from healmpi.results.schema import (
    COMPUTED_DIFFERENTLY,
    EARLIER,
    GROUP_OUTCOMES,
    PHASES,
    RANK_STATES,
    ROBUST,
    FigureOfMerit,
    bounded,
    figures_of,
)
from healmpi.results.scores import (
    StoredScore,
    averaged_values,
    goals_of,
    has_owners,
    main_values,
    scores_of,
    sent_bytes,
)
from healmpi.results.writer import BLOCK_BYTES, row_ranges

MOST_NAMED = 5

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
    - notes: remarks that do not affect the verdict
    - figures: the figures of merit that the run has, in the order of schema.FIGURES
    """

    reasons: list[str]
    notes: list[str]
    figures: list[FigureOfMerit]


def conclude(file: h5py.File) -> Conclusion:
    """Evaluate an open merged file, which need not have a group `summary` yet."""
    file = Opened(file)
    survey = _survey(file)
    diverged, notes = _diverged(file, survey)
    spent, remarks = privacy.conclude(file)
    notes += _history(file) + remarks + _untrained(file) + custom_rule.notes(file)
    notes += headline.notes(file) + caveats.handicaps_in(file["provenance"].attrs)
    figures = _figures(file, survey, **spent)
    notes += baselines.notes({one.name: one.value for one in figures})
    return Conclusion(_reasons(file, survey, diverged), notes, figures)


def _history(file: h5py.File) -> list[str]:
    """Notes on a run that was resumed with another version or number of ranks."""
    known = file["provenance"].attrs
    texts = {
        COMPUTED_DIFFERENTLY: "a later version of healmpi has computed this run differently {}",
        EARLIER: "the run was resumed, and its times include those of its earlier jobs ({})",
    }
    return [text.format(known[name]) for name, text in texts.items() if name in known]


# Read all cycles once.


@dataclass(slots=True)
class _Survey:
    """Sums over the whole file.

    - sent, accepted, dropped: int64 [K], messages by kind
    - robust: sum of each table in schema.ROBUST
    - seconds: sum of each phase
    - live, hubs, evaluated: for each cycle the numbers of live nodes, live hubs and evaluated live
      nodes
    - score: for each cycle the mean of the main score over the evaluated live nodes
    - averaged: the same for their last averaged models
    - link_bytes: for each cycle the bytes that were sent, see scores.sent_bytes
    - diverged: a few losses that are NaN or infinity: (table, index of the cycle, node)
    """

    sent: np.ndarray
    accepted: np.ndarray
    dropped: np.ndarray
    robust: dict[str, int]
    bytes_sent: int = 0
    seconds: np.ndarray = field(default_factory=lambda: np.zeros(len(PHASES)))
    live: list[int] = field(default_factory=list)
    hubs: list[int] = field(default_factory=list)
    evaluated: list[int] = field(default_factory=list)
    score: list[float] = field(default_factory=list)
    averaged: list[float] = field(default_factory=list)
    link_bytes: list[float] = field(default_factory=list)
    diverged: list[tuple[str, int, int]] = field(default_factory=list)
    diverged_count: int = 0


def _survey(file: h5py.File) -> _Survey:
    group, config = file["cycles"], json.loads(file["config"].attrs["json"])
    sent, accepted, dropped = np.zeros((3, len(group["kind"])), np.int64)
    # These tables exist since version 1.8.
    survey = _Survey(sent, accepted, dropped, {name: 0 for name in ROBUST if name in group})
    for block in _blocks(group):
        survey.sent += group["messages_out"][block].sum(axis=(0, 1), dtype=np.int64)
        survey.accepted += group["messages_in"][block].sum(axis=(0, 1), dtype=np.int64)
        survey.dropped += group["messages_dropped"][block].sum(axis=(0, 1), dtype=np.int64)
        survey.bytes_sent += int(group["bytes_out"][block].sum(dtype=np.int64))
        survey.link_bytes += sent_bytes(group, block, config).sum(axis=1).tolist()
        survey.seconds += group["seconds"][block].sum(axis=(0, 1))
        for name in survey.robust:
            survey.robust[name] += int(group[name][block].sum(dtype=np.int64))
        _survey_learning(survey, group, block)
    return survey


def _blocks(group: h5py.Group) -> Iterator[slice]:
    """Ranges of cycles."""
    for start, stop in row_ranges([table for table in group.values() if table.ndim > 1]):
        yield slice(start, stop)


def _survey_learning(survey: _Survey, group: h5py.Group, block: slice) -> None:
    alive = group["alive"][block] != 0
    score, loss = main_values(group, block), group["loss"][block]
    evaluated = alive & ~np.isnan(score)
    survey.live += alive.sum(axis=1).tolist()
    survey.hubs += (alive & (group["is_hub"][block] != 0)).sum(axis=1).tolist()
    counts = evaluated.sum(axis=1)
    survey.evaluated += counts.tolist()
    for means, values in ((survey.score, score), (survey.averaged, averaged_values(group, block))):
        totals = np.where(evaluated, values, 0.0).sum(axis=1, dtype=np.float64)
        means += np.divide(
            totals, counts, out=np.full(len(counts), np.nan), where=counts > 0
        ).tolist()
    trained = alive & (group["trained"][block] != 0)
    for what, wrong in (
        ("loss", evaluated & ~np.isfinite(loss)),
        ("train_loss", trained & ~np.isfinite(group["train_loss"][block])),
    ):
        survey.diverged_count += int(wrong.sum())
        for row, node in np.argwhere(wrong)[:MOST_NAMED].tolist():
            survey.diverged.append((what, block.start + row, node))


# Decide on the verdict.


def _reasons(file: h5py.File, survey: _Survey, diverged: list[str]) -> list[str]:
    # After an interruption or the death of a rank, the parts end at different points. The
    # message counts then need not add up.
    has_deaths = _killed(file).any() or _of_ranks(file, "returned").any()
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


def _of_ranks(file: h5py.File, name: str) -> np.ndarray:
    """A counter or time of each rank: int64 [ranks], 0 if it was not recorded."""
    return file["ranks"].get(name, np.zeros(len(file["ranks/state"]), np.int64))[:]


def _killed(file: h5py.File) -> np.ndarray:
    """Which ranks have died while the others continued: bool [ranks]."""
    return _of_ranks(file, "killed") == 1


def _too_busy(file: h5py.File) -> list[str]:
    """Ranks that have missed their deadlines in real time."""
    late, timeout = _of_ranks(file, "late_p99_us"), int(_of_ranks(file, "timeout_us").max())
    ranks = np.flatnonzero(late > BUSY_SHARE * timeout)
    if not timeout or not ranks.size:
        return []
    return [
        f"{_named('rank', ranks)} {'was' if len(ranks) == 1 else 'were'} too busy to measure: 1 % "
        f"of the deadlines were missed by {late[ranks].min() / 1000:.1f} ms or more; the limit is "
        f"{BUSY_SHARE * timeout / 1000:.1f} ms, a tenth of the shortest timeout. Use fewer nodes "
        "on each rank or a longer clock.slack_ms"
    ]


def _late_share(file: h5py.File) -> dict[str, float]:
    """The share of late messages between ranks, in real time on several ranks."""
    crossed = _of_ranks(file, "messages_crossed").sum()
    return {"late_share": _of_ranks(file, "messages_late").sum() / crossed} if crossed else {}


def _too_late(file: h5py.File) -> list[str]:
    share = _late_share(file).get("late_share", 0.0)
    if share <= LATE_SHARE:
        return []
    start, most = (_of_ranks(file, f"round_trip{name}_us").max() / 1000 for name in ("", "_most"))
    return [
        f"{100 * share:.0f} % of the messages between ranks came too late; the limit is "
        f"{100 * LATE_SHARE:.0f} %. A round trip took {start:.1f} ms before the run and up to "
        f"{most:.1f} ms during it. Use a longer clock.period_s or clock.slack_ms"
    ]


def _incomplete(file: h5py.File) -> list[str]:
    states, counts = file["ranks/state"][:], file["ranks/node_count"][:]
    found = []
    for state, text in (
        ("missing", "left no part file"),
        ("unreadable", "left a part file that cannot be read"),
    ):
        if (ranks := np.flatnonzero(states == RANK_STATES.index(state))).size:
            found.append(f"{_named('rank', ranks)} {text}")
    # This table exists since version 1.5, and only if a part is damaged.
    for rank, what in enumerate(file["ranks"].get("damage", np.zeros(0))[:].tolist()):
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


def _unfinished(file: h5py.File) -> list[str]:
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


def _unbalanced(file: h5py.File, survey: _Survey) -> list[str]:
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


def _contradictions(file: h5py.File) -> list[str]:
    """Groups for which two reports contain different members."""
    epochs, table = file["groups/epoch"][:], file["groups/members"]
    step = max(1, BLOCK_BYTES // (4 * max(1, table.shape[1])))
    members_of: dict[int, int] = {}
    wrong: dict[int, None] = {}
    for start in range(0, len(epochs), step):
        for epoch, row in zip(
            epochs[start : start + step].tolist(), table[start : start + step], strict=True
        ):
            # Store hashes, since a file can contain millions of reports.
            members = hash(row.tobytes())
            if members_of.setdefault(epoch, members) != members:
                wrong[epoch] = None
    return [f"the member lists reported for group {_list(list(wrong))} differ"] if wrong else []


def _diverged(file: h5py.File, survey: _Survey) -> tuple[list[str], list[str]]:
    """Losses that are NaN or infinity, as reasons for INVALID or as notes.

    If a Byzantine node was active by then, they are only notes, since attacks can destroy models.
    """
    if not survey.diverged:
        return [], []
    cycles = file["cycles/cycle"]
    what, row, node = min(survey.diverged, key=lambda one: one[1])
    text = (
        f"{survey.diverged_count} loss values of live nodes are not finite; the first is the {what} of "
        f"node {node} in cycle {cycles[row]}"
    )
    if _had_byzantine(file, cycles[row]):
        return [], [f"{text}, after a Byzantine attack had begun"]
    return [text], []


def _named(word: str, numbers: Sequence[int] | np.ndarray) -> str:
    return f"{word}{'' if len(numbers) == 1 else 's'} {_list([int(number) for number in numbers])}"


def _list(numbers: list[int]) -> str:
    text = ", ".join(str(number) for number in numbers[:MOST_NAMED])
    return text if len(numbers) <= MOST_NAMED else f"{text} and {len(numbers) - MOST_NAMED} more"


# Compute the figures of merit.


def _figures(file: h5py.File, survey: _Survey, **spent: float) -> list[FigureOfMerit]:
    """All figures of merit. spent: those about privacy."""
    learnt = _learning(file, survey)
    values = (
        learnt
        | spent
        | {name: count for name, count in survey.robust.items() if count}
        | _simulated(file, survey, learnt)
        | _kept_share(file)
        | _hubs(file)
        | _deaths(file)
        | _late_share(file)
        | _work(file, survey)
        | _groups(file)
        | _ledger(file, survey)
        | headline.figures(file)
    )
    if "accuracy_mean" in learnt and baselines.MAJORITY in file["provenance"].attrs:
        values[baselines.MAJORITY] = file["provenance"].attrs[baselines.MAJORITY]
    if _had_byzantine(file, np.inf):
        values |= _honest_learning(file) | _honest_hubs(file)
    return [
        FigureOfMerit(name, float(values[name]), one.unit)
        for name, one in figures_of(scores_of(file["cycles"]), goals_of(file)).items()
        if name in values
    ]


def _learning(file: h5py.File, survey: _Survey) -> dict[str, float]:
    evaluated = np.flatnonzero(survey.evaluated)
    if not evaluated.size:
        return {}
    group, row = file["cycles"], int(evaluated[-1])
    score, loss = (
        main_values(group, row).astype(np.float64),
        group["loss"][row].astype(np.float64),
    )
    scored = (group["alive"][row] != 0) & ~np.isnan(score)
    score, loss = score[scored], loss[scored]
    found, (main, *others) = {}, scores_of(group)
    if survey.live[-1]:  # otherwise no node has a model
        with np.errstate(invalid="ignore"):  # infinite scores of models that have diverged
            found = _of_nodes(main, score) | {"loss_mean": loss.mean()}
            for place, other in enumerate(others, 1):
                values = group["scores"][row, :, place].astype(np.float64)[scored]
                values = values[~np.isnan(values)]  # NaN: no test samples for this node
                if values.size:
                    found |= _of_nodes(other, values)
            found |= _averaged(group, row, scored)
        # This table exists since version 1.3. It is NaN if the test set has none of a node's
        # classes.
        if "own_accuracy" in group:
            own = group["own_accuracy"][row].astype(np.float64)[scored]
            if np.isfinite(own).any():
                found["own_accuracy_mean"] = np.nanmean(own)
                if has_owners(file):
                    found["own_accuracy_min"] = np.nanmin(own)
    cycles, means = group["cycle"][:], np.array(survey.averaged)
    for target in goals_of(file):
        reached = evaluated[main.reached(means[evaluated], float(target))]
        if reached.size:
            found[f"cycles_to_{target}"] = cycles[reached[0]]
            if not np.isnan(sent := sum(survey.link_bytes[: reached[0] + 1])):
                found[f"bytes_to_{target}"] = sent
    return found


def _averaged(group: h5py.Group, row: int, scored: np.ndarray) -> dict[str, float]:
    """Figures of the averaged models, and the consensus distance; none before version 1.15.

    - row: index in /cycles
    - scored: which nodes are alive and evaluated, bool [nodes]
    """
    if "averaged_loss" not in group:
        return {}
    tables = {
        "averaged_accuracy_mean": group["averaged_accuracy"][row][scored],
        "averaged_loss_mean": group["averaged_loss"][row][scored],
        "consensus_distance": group["consensus_distance"][row][group["alive"][row] != 0],
    }
    for score, values in zip(scores_of(group), group["averaged_scores"][row].T, strict=False):
        tables[f"averaged_{score.name}_mean"] = values[scored]
    return {
        name: values.astype(np.float64).mean()
        for name, values in tables.items()
        if not np.isnan(values).all()
    }


def _kept_share(file: h5py.File) -> dict[str, float]:
    """The share of the training steps that have entered a common model, if they were counted."""
    group, trained, kept = file["cycles"], 0, 0
    if "steps_kept" not in group or not len(group["cycle"]):
        return {}
    for block in _blocks(group):
        trained += int(group["steps_trained"][block].clip(0).sum(dtype=np.int64))
        kept += int(group["steps_kept"][block].clip(0).sum(dtype=np.int64))
    trained -= int(group["steps_open"][-1][group["alive"][-1] != 0].clip(0).sum(dtype=np.int64))
    # A custom rule need not record what it averages.
    is_custom = json.loads(file["config"].attrs["json"]).get("rule", {}).get("factory")
    return {"kept_share": kept / trained} if trained > 0 and (kept or not is_custom) else {}


def _of_nodes(score: StoredScore, values: np.ndarray) -> dict[str, float]:
    """Mean, standard deviation and worst value of a score over nodes."""
    worst = values.min() if score.higher_is_better else values.max()
    return {
        f"{score.name}_mean": values.mean(),
        f"{score.name}_std": values.std(),
        f"{score.name}_{score.worst_name}": worst,
    }


def _hubs(file: h5py.File) -> dict[str, float]:
    """Cycles until there were enough common hubs, if they were counted."""
    group, wanted = file["cycles"], int(file.attrs["hub_count"])
    counted = group.get("common_hubs", np.zeros(0, np.int32))[:]
    reached = np.flatnonzero(counted >= wanted) if wanted else np.array([])
    return {"cycles_to_hubs": float(group["cycle"][reached[0]])} if reached.size else {}


def _simulated(file: h5py.File, survey: _Survey, learnt: dict[str, float]) -> dict[str, float]:
    """Figures in simulated or real time.

    - learnt: the result of `_learning`

    In lockstep and in files before version 1.6 there are none.
    """
    group = file["cycles"]
    times = group.get("time_s", np.zeros(0))[:]
    if not np.isfinite(times).any():
        return {}
    cycles, found = group["cycle"][:], {}
    reached = {name: cycle for name, cycle in learnt.items() if name.startswith("cycles_to_")}
    for name, cycle in reached.items():
        found[name.replace("cycles", "seconds")] = float(times[cycles == cycle][0])
    lasted, learning = np.diff(times, prepend=0.0), cycles >= 1
    spent = dict.fromkeys(("work_s", "uplink_s"), 0.0)
    there = dict.fromkeys(spent, 0.0)
    for block in _blocks(group):
        alive = (group["alive"][block] != 0) & learning[block, None]
        for name, who in (("work_s", alive), ("uplink_s", alive & (group["is_hub"][block] != 0))):
            spent[name] += float(np.where(who, np.nan_to_num(group[name][block]), 0.0).sum())
            there[name] += float((who * lasted[block, None]).sum())
    if spent["work_s"]:
        # A training counts in the cycle in which it begins, so the last one can outlast the run.
        found["idle_share"] = max(0.0, 1.0 - spent["work_s"] / there["work_s"])
    if there["uplink_s"]:
        found["hub_uplink_share"] = spent["uplink_s"] / there["uplink_s"]
    return found | _recovery(file, survey, times)


def _recovery(file: h5py.File, survey: _Survey, times: np.ndarray) -> dict[str, float]:
    """Time from the last fault until the main score was as good as before the first fault.

    Empty if the score never recovered, or if there were no faults.
    """
    cycles, means = file["cycles/cycle"][:], np.array(survey.score)
    hit = file["faults/cycle"][:][~np.isin(file["faults/kind"][:], (b"none", RESTART.encode()))]
    evaluated = np.flatnonzero(survey.evaluated)
    before = evaluated[cycles[evaluated] < hit.min()] if hit.size else evaluated[:0]
    if not before.size:
        return {}
    after = evaluated[cycles[evaluated] >= hit.max()]
    back = after[scores_of(file["cycles"])[0].reached(means[after], means[before[-1]])]
    return (
        {"recovery_s": float(times[back[0]] - times[cycles == hit.max()][0])} if back.size else {}
    )


def _deaths(file: h5py.File) -> dict[str, float]:
    """Time until the first death of a rank was noticed, and until hubs averaged again."""
    killed, died = _killed(file), _of_ranks(file, "died_us")
    if killed.all() or not died.any():
        return {}
    rank = int(np.argmin(np.where(died > 0, died, died.max() + 1)))
    found = {}
    for name, last in (("noticed", np.max), ("healed", np.min)):
        ticks = _of_ranks(file, f"{name}_us")
        # Before version 1.13 these times were in the rows of the survivors.
        ticks = ticks[rank : rank + 1] if ticks[rank] else ticks[~killed & (ticks > died[rank])]
        if ticks.size:
            found[f"{name}_ms"] = float(last(ticks) - died[rank]) / 1000
    return found


def _work(file: h5py.File, survey: _Survey) -> dict[str, float]:
    cycles = file["cycles/cycle"][:]
    if not len(cycles):
        return {}
    found: dict[str, float] = {"live_nodes": survey.live[-1], "hubs": survey.hubs[-1]}
    walls = file["ranks"].get("wall_s", np.zeros(0))[:]
    wall_s = float(np.nanmax(walls)) if np.isfinite(walls).any() else 0.0
    if wall_s > 0:
        found |= {"wall_s": wall_s, "cycles_per_s": len(cycles) / wall_s}
    if np.isfinite(startups := file["ranks"].get("startup_s", np.zeros(0))[:]).any():
        found["startup_s"] = float(np.nanmax(startups))
    seconds = dict(zip(PHASES, survey.seconds.tolist(), strict=True))
    if (total := sum(seconds.values())) > 0:
        found |= {f"{phase}_share": seconds[phase] / total for phase in PHASES}
    found |= {
        "messages_per_cycle": int(survey.sent.sum()) / len(cycles),
        "bytes_per_cycle": survey.bytes_sent / len(cycles),
    }
    learning = int((cycles >= 1).sum())
    # Versions before 1.2 do not record which kinds carry a model.
    if learning and "carries_model" in file["cycles"]:
        models = int(survey.sent[file["cycles/carries_model"][:] != 0].sum())
        found["model_messages_per_cycle"] = models / learning
    return found


def _ledger(file: h5py.File, survey: _Survey) -> dict[str, float]:
    """What the ledger has cost, and how soon it has found false hubs."""
    learning = int((file["cycles/cycle"][:] >= 1).sum())
    if "ledger_us" not in file["ranks"] or not learning:
        return {}

    def total(name: str) -> int:
        return int(_of_ranks(file, name).sum())

    seconds = survey.seconds.sum() - survey.seconds[PHASES.index("evaluation")]
    found: dict[str, float] = {
        "ledger_share": total("ledger_us") / 1e6 / seconds,
        "ledger_bytes_share": total("ledger_fetched_bytes") / max(1, survey.bytes_sent),
        "ledger_stored_bytes": total("ledger_stored_bytes") / learning / file.attrs["nodes"],
        "checks": total("checks"),
    }
    found |= {name: total(name) for name in ("drops", "models_unproven") if total(name)}
    attacks = file["faults/cycle"][:][file["faults/kind"][:] == _BYZANTINE]
    proven, dropped = (_of_ranks(file, f"{name}_cycle") for name in ("first_proof", "last_drop"))
    if proven.any():
        found["proof_bytes"] = total("proof_bytes") / total("proofs_found")
    if attacks.size and proven.any():
        found["cycles_to_proof"] = proven[proven > 0].min() - attacks.min()
    if attacks.size and dropped.any():
        found["cycles_to_drop"] = dropped.max() - attacks.min()
    return found


def _groups(file: h5py.File) -> dict[str, float]:
    group = file["groups"]
    keys = np.stack(
        [group[name][:].astype(np.int64) for name in ("cycle", "attempt", "epoch")], axis=1
    )
    outcome, reused = group["outcome"][:], group["reused"][:] != 0
    averaged = np.isin(outcome, [GROUP_OUTCOMES.index(one) for one in ("averaged", "empty")])
    chosen = {
        "groups_created": averaged & ~reused,
        "groups_reused": averaged & reused,
        "groups_abandoned": outcome == GROUP_OUTCOMES.index("abandoned"),
    }
    found: dict[str, float] = {
        name: len(np.unique(keys[rows], axis=0)) if rows.any() else 0
        for name, rows in chosen.items()
    }
    split = outcome == GROUP_OUTCOMES.index("split")
    keys[:, 2] = group["coordinator"][:]
    return found | ({"groups_split": len(np.unique(keys[split], axis=0))} if split.any() else {})


# Byzantine nodes, and figures of merit of the others.

_BYZANTINE, _ENDED = Byzantine.name.encode(), ATTACK_ENDED.encode()


def lacks_local_values(file: h5py.File) -> np.ndarray:
    """Whether the layers of `model.local` of each node are still the initial ones: bool [nodes]."""
    cycles = file["cycles"]
    count, nodes = cycles["alive"].shape
    if not (count and json.loads(file["config"].attrs["json"]).get("model", {}).get("local")):
        return np.zeros(nodes, bool)
    lives = cycles["incarnation"][:]
    return np.logical_not(((cycles["trained"][:] != 0) & (lives == lives[-1])).any(axis=0))


def _untrained(file: h5py.File) -> list[str]:
    """A note if scores include local layers that were never trained, as those of a server."""
    lacks = lacks_local_values(file)
    if not (lacks.any() and (count := int((lacks & (file["cycles/alive"][-1] != 0)).sum()))):
        return []
    return [
        f"{count} of the live nodes never trained, and are scored with the initial values of "
        "model.local; hubs and servers train only with rule.hubs_train = true"
    ]


def byzantine_nodes(file: h5py.File, cycle: int) -> np.ndarray:
    """Ids of the nodes that are Byzantine at the end of a cycle, ascending.

    A node that replaces another one is not Byzantine.
    """
    faults = file["faults"]
    found: set[int] = set()
    for when, node, kind, detail in zip(
        *(faults[name][:].tolist() for name in ("cycle", "node", "kind", "detail")), strict=True
    ):
        if when > cycle:
            break
        if kind == _BYZANTINE and detail != _ENDED:
            found.add(node)
        elif kind in (_BYZANTINE, b"churn"):
            found.discard(node)
    return np.array(sorted(found), np.int64)


def _had_byzantine(file: h5py.File, cycle: float) -> bool:
    """Whether there has been a Byzantine node by the end of the cycle."""
    faults = file["faults"]
    return bool(((faults["kind"][:] == _BYZANTINE) & (faults["cycle"][:] <= cycle)).any())


def _honest(file: h5py.File, row: int) -> np.ndarray:
    """Whether each node is alive and not Byzantine: bool [nodes].

    - row: index in /cycles
    """
    found: np.ndarray = file["cycles/alive"][row] != 0
    found[byzantine_nodes(file, int(file["cycles/cycle"][row]))] = False
    return found


def _honest_learning(file: h5py.File) -> dict[str, float]:
    main = scores_of(file["cycles"])[0]
    for row in range(file["cycles/accuracy"].shape[0] - 1, -1, -1):
        scores = main_values(file["cycles"], row)
        if not np.isnan(scores).all():
            chosen = _honest(file, row) & ~np.isnan(scores)
            if not chosen.any():
                return {}
            figures = _of_nodes(main, scores[chosen].astype(np.float64))
            del figures[f"{main.name}_std"]
            found = {f"honest_{name}": one for name, one in figures.items()}
            if "backdoor_success" in file["cycles"]:  # since version 1.9
                success = file["cycles/backdoor_success"][row][chosen].astype(np.float64)
                if np.isfinite(success).all():
                    found["backdoor_success_mean"] = success.mean()
            return found
    return {}


def _honest_hubs(file: h5py.File) -> dict[str, float]:
    """Count the common hubs of the honest nodes, and the Byzantine nodes among these hubs.

    A common hub is in the last recorded view of every live node that is not Byzantine.
    """
    overlay = file["overlay"]
    if not overlay["views"].shape[0]:
        return {}
    cycle = int(overlay["cycle"][-1])
    correct = np.flatnonzero(
        _honest(file, int(np.flatnonzero(file["cycles/cycle"][:] == cycle)[0]))
    )
    views = overlay["views"][-1][correct]
    known = [np.unique(view[view >= 0]) for view in views]
    counts = (
        np.bincount(np.concatenate(known), minlength=file["cycles/alive"].shape[1])
        if known
        else np.zeros(0, np.int64)
    )
    common = np.flatnonzero(counts == len(correct)) if len(correct) else np.zeros(0, np.int64)
    return {
        "common_hubs": len(common),
        "lying_hubs": len(np.intersect1d(common, byzantine_nodes(file, cycle))),
    }
