"""Computes the figures of merit of a merged file. schema.py declares them."""

import numpy as np

from healmpi.faults.kinds import RESTART
from healmpi.results import baselines, curves, headline, healing
from healmpi.results.schema import GROUP_OUTCOMES, PHASES, ROBUST, FigureOfMerit, figures_in
from healmpi.results.scores import AVERAGED, HONEST, MEAN_MODEL, goals_of, scores_of
from healmpi.results.survey import Survey, of_each_rank
from healmpi.results.upgrade import Upgraded


def compute(file: Upgraded, survey: Survey, of_privacy: dict[str, float]) -> list[FigureOfMerit]:
    """All figures of merit that the run has, in their order."""
    values = (
        _final_scores(file, survey)
        | _leading_score(file, survey)
        | _goals(file, survey)
        | of_privacy
        | {name: survey.totals[name] for name in ROBUST if survey.totals[name]}
        | _utilization(survey)
        | healing.figures(file, survey)
        | _recovery(file, survey)
        | _hubs(file)
        | _deaths(file)
        | late_share(file)
        | _work(file, survey)
        | _groups(file)
        | _ledger(file, survey)
        | headline.figures(file)
    )
    if not np.isnan(kept_share := curves.kept_share(survey.curve, survey.config)):
        values["kept_share"] = kept_share
    if "accuracy_mean" in values and baselines.MAJORITY in file["provenance"].attrs:
        values[baselines.MAJORITY] = file["provenance"].attrs[baselines.MAJORITY]
    if survey.attacks:
        values |= _honest_averaged_score(file, survey) if "averaged_loss_mean" in values else {}
        values |= _honest_scores(file, survey) | _honest_hubs(file, survey)
    return [
        FigureOfMerit(name, float(values[name]), one.unit)
        for name, one in figures_in(file).items()
        if name in values
    ]


# Scores.


def _last_evaluation(
    file: Upgraded, row: int, nodes: np.ndarray, *further: str
) -> tuple[curves.Block, np.ndarray]:
    """One cycle as a block of only the evaluated ones among these nodes, and the set of them."""
    block = curves.block_of(file["cycles"], (*curves.SCORE_TABLES, *further), slice(row, row + 1))
    evaluated = curves.scores_in(block, nodes[None])[0].nodes
    return {name: one[:, evaluated[0]] for name, one in block.items()}, evaluated[:, evaluated[0]]


def _final_scores(file: Upgraded, survey: Survey) -> dict[str, float]:
    """The figures of the last evaluated cycle."""
    rows = np.flatnonzero(survey.curve["evaluated"])
    if not rows.size or not survey.curve["live"][-1]:  # then no node has a model
        return {}
    cycles, row = file["cycles"], int(rows[-1])
    alive = cycles["alive"][row] != 0
    block, nodes = _last_evaluation(file, row, alive, "loss", "averaged_loss", "own_accuracy")
    found = {"loss_mean": curves.OverNodes(block["loss"], nodes).mean}
    if not np.isnan(block["averaged_loss"]).all():
        found["averaged_loss_mean"] = curves.OverNodes(block["averaged_loss"], nodes).mean

    for models in ("", AVERAGED):
        over_nodes = curves.scores_in(block, nodes, models)
        for score, values in zip(scores_of(cycles), over_nodes, strict=True):
            if values.count.any():
                name = models + score.name
                found[f"{name}_mean"], found[f"{name}_std"] = values.mean, values.std
                found[f"{name}_{score.worst_name}"] = values.worst(score)
    # It is NaN if the test set has none of a node's classes.
    if (own := curves.measured(block["own_accuracy"], nodes)).count.any():
        found["own_accuracy_mean"] = own.mean
        if survey.config["data"]["partition"] == "natural":
            found["own_accuracy_min"] = own.min
    distance = curves.measured(cycles["consensus_distance"][row : row + 1], alive[None])
    if distance.count.any():
        found["consensus_distance"] = distance.mean
    return {name: value[0] for name, value in found.items()}


def _leading_score(file: Upgraded, survey: Survey) -> dict[str, float]:
    """Its last measured value, if it is not the main score itself."""
    if not survey.prefix or not any(survey.curve["live"][-1:]):
        return {}
    name = f"{scores_of(file['cycles'])[0].with_prefix(survey.prefix).name}_mean"
    if survey.prefix == MEAN_MODEL:
        curve_of = {name: "honest_leading"}
    else:
        curve_of = {AVERAGED + name: "leading"}
        curve_of |= {HONEST + AVERAGED + name: "honest_leading"} if survey.attacks else {}
    found = {}
    for figure, curve in curve_of.items():
        if measured := [value for value in survey.curve[curve] if not np.isnan(value)]:
            found[figure] = measured[-1]
    return found


def _goals(file: Upgraded, survey: Survey) -> dict[str, float]:
    """When each goal was reached."""
    main, found = scores_of(file["cycles"])[0], {}
    for goal in goals_of(file):
        rows = np.flatnonzero(main.reached(np.array(survey.curve["leading"]), float(goal)))
        if rows.size:
            found[f"cycles_to_{goal}"] = survey.cycles[rows[0]]
            found[f"seconds_to_{goal}"] = survey.times[rows[0]]
            found[f"bytes_to_{goal}"] = sum(survey.curve["link_bytes"][: rows[0] + 1])
    return {name: value for name, value in found.items() if not np.isnan(value)}


def _recovery(file: Upgraded, survey: Survey) -> dict[str, float]:
    """Time from the last fault until the main score was as good as before the first fault.

    Empty if the score never recovered, if there were no faults, and in lockstep.
    """
    cycles, times, means = survey.cycles, survey.times, np.array(survey.curve["score"])
    if not np.isfinite(times).any():
        return {}
    hit = file["faults/cycle"][:][~np.isin(file["faults/kind"][:], (b"none", RESTART.encode()))]
    evaluated = np.flatnonzero(survey.curve["evaluated"])
    before = evaluated[cycles[evaluated] < hit.min()] if hit.size else evaluated[:0]
    if not before.size:
        return {}
    after = evaluated[cycles[evaluated] >= hit.max()]
    back = after[scores_of(file["cycles"])[0].reached(means[after], means[before[-1]])]
    return (
        {"recovery_s": float(times[back[0]] - times[cycles == hit.max()][0])} if back.size else {}
    )


# Time and work.


def _utilization(survey: Survey) -> dict[str, float]:
    busy_s, present_s, found = survey.busy_s, survey.present_s, {}
    if busy_s["work_s"]:
        # A training counts in the cycle in which it begins, so the last one can outlast the run.
        found["idle_share"] = max(0.0, 1.0 - busy_s["work_s"] / present_s["work_s"])
    if present_s["uplink_s"]:
        found["hub_uplink_share"] = busy_s["uplink_s"] / present_s["uplink_s"]
    return found


def _hubs(file: Upgraded) -> dict[str, float]:
    """Cycles until there were enough common hubs, if they were counted."""
    group, wanted = file["cycles"], int(file.attrs["hub_count"])
    counted = group["common_hubs"][:]
    reached = np.flatnonzero(counted >= wanted) if wanted else np.array([])
    return {"cycles_to_hubs": float(group["cycle"][reached[0]])} if reached.size else {}


def _deaths(file: Upgraded) -> dict[str, float]:
    """Time until the first death of a rank was noticed, and until hubs averaged again."""
    died = of_each_rank(file, "died_us")
    if of_each_rank(file, "killed").all() or not died.any():
        return {}
    rank = np.argmin(np.where(died > 0, died, died.max() + 1))
    times = {name: of_each_rank(file, f"{name}_us")[rank] for name in ("noticed", "healed")}
    return {f"{name}_ms": (time - died[rank]) / 1000 for name, time in times.items() if time}


def late_share(file: Upgraded) -> dict[str, float]:
    """The share of late messages between ranks, in real time on several ranks."""
    crossed = of_each_rank(file, "messages_crossed").sum()
    return {"late_share": of_each_rank(file, "messages_late").sum() / crossed} if crossed else {}


def _work(file: Upgraded, survey: Survey) -> dict[str, float]:
    cycles, curve = survey.cycles, survey.curve
    if not len(cycles):
        return {}
    found: dict[str, float] = {"live_nodes": curve["live"][-1], "hubs": curve["hubs"][-1]}
    wall_s, startup_s = (np.fmax.reduce(of_each_rank(file, one)) for one in ("wall_s", "startup_s"))
    if wall_s > 0:
        found |= {"wall_s": wall_s, "cycles_per_s": len(cycles) / wall_s}
    if startup_s > 0:
        found["startup_s"] = startup_s
    seconds = dict(zip(PHASES, survey.seconds.tolist(), strict=True))
    if (total := sum(seconds.values())) > 0:
        found |= {f"{phase}_share": seconds[phase] / total for phase in PHASES}
    found |= {
        "messages_per_cycle": int(survey.sent.sum()) / len(cycles),
        "bytes_per_cycle": survey.totals["bytes_out"] / len(cycles),
    }
    if learning := int((cycles >= 1).sum()):
        models = int(survey.sent[file["cycles/carries_model"][:] != 0].sum())
        found["model_messages_per_cycle"] = models / learning
    return found


def _ledger(file: Upgraded, survey: Survey) -> dict[str, float]:
    """What the ledger has cost, and how soon it has found false hubs."""
    learning = int((survey.cycles >= 1).sum())
    if "ledger_us" not in file["ranks"] or not learning:
        return {}

    def total(name: str) -> int:
        return int(of_each_rank(file, name).sum())

    seconds = survey.seconds.sum() - survey.seconds[PHASES.index("evaluation")]
    found: dict[str, float] = {
        "ledger_share": total("ledger_us") / 1e6 / seconds,
        "ledger_bytes_share": total("ledger_fetched_bytes") / max(1, survey.totals["bytes_out"]),
        "ledger_stored_bytes": total("ledger_stored_bytes") / learning / file.attrs["nodes"],
        "checks": total("checks"),
    }
    found |= {name: total(name) for name in ("drops", "models_unproven") if total(name)}
    proven, dropped = (of_each_rank(file, f"{name}_cycle") for name in ("first_proof", "last_drop"))
    if proven.any():
        found["proof_bytes"] = total("proof_bytes") / total("proofs_found")
    if survey.attacks and proven.any():
        found["cycles_to_proof"] = proven[proven > 0].min() - survey.attacks.first_cycle
    if survey.attacks and dropped.any():
        found["cycles_to_drop"] = dropped.max() - survey.attacks.first_cycle
    return found


def _groups(file: Upgraded) -> dict[str, float]:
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


# The nodes that are not Byzantine.


def _honest(file: Upgraded, survey: Survey, row: int) -> np.ndarray:
    """Whether each node is alive and not Byzantine in a row of /cycles: bool [nodes]."""
    return survey.attacks.honest(file["cycles/alive"][row], [survey.cycles[row]])[0]


def _honest_averaged_score(file: Upgraded, survey: Survey) -> dict[str, float]:
    """That of the last cycle in which an honest node was among the evaluated ones."""
    name = f"{HONEST}{AVERAGED}{scores_of(file['cycles'])[0].name}_mean"
    measured = [value for value in survey.curve["honest_score"] if not np.isnan(value)]
    return {name: measured[-1]} if measured else {}


def _honest_scores(file: Upgraded, survey: Survey) -> dict[str, float]:
    rows = np.flatnonzero(survey.curve["evaluated"]).tolist()
    if not rows:
        return {}
    honest = _honest(file, survey, rows[-1])
    block, nodes = _last_evaluation(file, rows[-1], honest, "backdoor_success")
    if not nodes.any():
        return {}
    main, values = scores_of(file["cycles"])[0], curves.scores_in(block, nodes)[0]
    found = {
        f"honest_{main.name}_mean": values.mean[0],
        f"honest_{main.name}_{main.worst_name}": values.worst(main)[0],
    }
    if np.isfinite(success := curves.OverNodes(block["backdoor_success"], nodes).mean[0]):
        found["backdoor_success_mean"] = success
    return found


def _honest_hubs(file: Upgraded, survey: Survey) -> dict[str, float]:
    """Count the common hubs of the honest nodes, and the Byzantine nodes among these hubs.

    A common hub is in the last recorded view of every live node that is not Byzantine.
    """
    overlay = file["overlay"]
    if not overlay["views"].shape[0]:
        return {}
    cycle = int(overlay["cycle"][-1])
    honest = _honest(file, survey, cycle - survey.cycles[0])
    knowers = np.zeros(len(honest), np.int64)
    for view in overlay["views"][-1][honest]:
        knowers[view[view >= 0]] += 1  # an id that is repeated counts once
    is_common = honest.any() & (knowers == honest.sum())
    is_byzantine = survey.attacks.byzantine([cycle])[0]
    return {"common_hubs": is_common.sum(), "lying_hubs": (is_common & is_byzantine).sum()}
