"""Adds up what the nodes of a run have spent of their privacy (docs/privacy.md).

engine/spending.py records the rows. Opacus is needed to write the figures, not to read them.
Nodes are counted separately, since a private run refuses a partition that gives a sample out twice.

A newcomer adds to what its id has spent, and a result that goes to several hubs costs once. With an
outer optimizer, `epsilon_global` counts the average of each hub as published.
"""

import importlib.util
import json
import math
from collections.abc import Iterator, Mapping
from typing import Any

import h5py
import numpy as np

from healmpi.algorithms.ask_for_model import HANDOVER
from healmpi.files import stored_options
from healmpi.learning.privacy.accounting import Spending, epsilon_of
from healmpi.learning.privacy.options import NODE
from healmpi.results.schema import COMPUTED_DIFFERENTLY, PRIVACY_PLAN
from healmpi.results.upgrade import Upgraded
from healmpi.results.writer import row_ranges


def conclude(file: Upgraded) -> tuple[dict[str, float], list[str]]:
    """The figures of merit of a merged file, and notes on them; none without privacy."""
    if PRIVACY_PLAN not in file["provenance"].attrs:
        return {}, []
    if importlib.util.find_spec("opacus") is None:
        return {}, ["epsilon is missing, since Opacus was not installed when this file was written"]
    plan = json.loads(file["provenance"].attrs[PRIVACY_PLAN])
    config = stored_options.of_file(file)
    noise, delta, unit = plan["noise"], config["privacy"]["delta"], config["privacy"]["unit"]
    run = config["run"]
    plan["cycles"] = 0 if run["seconds"] or run["megabytes"] else run["cycles"]  # 0: unknown
    recorded, steps, rates = _steps(file, plan)
    epsilon = _largest(steps, rates, noise, delta)
    figures, notes = {"epsilon": epsilon}, _unknown(file, config, plan)
    if (steps > recorded).any():
        least = _largest(recorded, rates, noise, delta)
        notes.append(
            "some nodes may have trained in cycles of which no rows are left, so epsilon counts a "
            f"training in each of their cycles; the recorded trainings have spent {least:.4g}"
        )
    wanted = config["privacy"]["epsilon"]
    if wanted and epsilon > wanted * (1 + 1e-6):  # the rates are stored as float32
        notes.append(f"epsilon is {epsilon:.4g}, which exceeds privacy.epsilon = {wanted:g}")
    if unit == NODE:
        is_known = (file["cycles/models_averaged"][-1:] >= 0).any()
        costs = np.where(steps > recorded, steps, _global_costs(file)) if is_known else steps
        # Gaussian mechanisms without sampling add up to a single one.
        one = [Spending(noise / math.sqrt(costs.max()), 1.0, 1)] if costs.any() else []
        figures["epsilon_global"] = min(epsilon, epsilon_of(one, delta)) if is_known else epsilon
        figures |= _models_averaged(file)
        if not is_known:
            notes.append(
                "epsilon_global equals epsilon: a gain is counted only for the plain means of hubs "
                "and servers in lockstep, without codec, ledger or attackers"
            )
    return figures | {"privacy_noise": noise}, notes


def _unknown(file: Upgraded, config: Mapping[str, Any], plan: Mapping[str, Any]) -> list[str]:
    """Notes on trainings for which there is no bound."""
    ranks, notes = file["ranks"], []
    was_resumed = any(name in ranks and ranks[name][:].any() for name in ("resumed", "returned"))
    is_real = config["clock"]["kind"] == "realtime"
    if (is_real and (was_resumed or not file.attrs["complete"])) or (
        COMPUTED_DIFFERENTLY in file["provenance"].attrs
    ):
        notes.append(
            "if this run was killed and then resumed, it has repeated the cycles after its "
            "checkpoint with other models; epsilon does not cover their first attempt"
        )
    if not file.attrs["complete"] and not plan["cycles"]:
        notes.append("epsilon does not cover the cycles after the last recorded one")
    return notes


def _blocks(group: h5py.Group, *names: str) -> Iterator[list[np.ndarray]]:
    tables = [group[name] for name in names]
    for start, stop in row_ranges(tables):
        yield [table[start:stop] for table in tables]


def _steps(file: Upgraded, plan: Mapping[str, Any]) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """For each node: its recorded uses of the mechanism, a bound for all its uses, and its rate."""
    group = file["cycles"]
    recorded, each, lacking = np.zeros((3, len(group["node"])), np.int64)
    rates = np.full(len(recorded), np.nan)
    for steps, rate, numbers in _blocks(group, "private_steps", "sampling_rate", "cycle"):
        recorded += steps.clip(0).sum(axis=0, dtype=np.int64)
        each = np.maximum(each, steps.max(axis=0))
        lacking += (steps[numbers >= 1] < 0).sum(axis=0)
        rates = np.fmax(rates, np.fmax.reduce(rate, axis=0))
    cycles = int((group["cycle"][:] >= 1).sum())
    if not file.attrs["complete"]:
        lacking += max(0, plan["cycles"] - cycles)
        cycles = max(cycles, plan["cycles"])
    # A node trains once in each of its cycles, but may begin to do so in the next one of the run.
    each = np.where(each > 0, np.minimum(each, plan["steps"]), plan["steps"])
    bound = np.maximum(recorded + lacking * each, cycles * each)
    return recorded, np.where(lacking > 0, bound, recorded), np.nan_to_num(rates, nan=plan["rate"])


def _largest(steps: np.ndarray, rates: np.ndarray, noise: float, delta: float) -> float:
    """The epsilon of the node that has spent most."""
    most = {float(rate): int(steps[rates == rate].max()) for rate in np.unique(rates)}
    return max(epsilon_of([Spending(noise, *uses)], delta) for uses in most.items())


def _global_costs(file: Upgraded) -> np.ndarray:
    """What the global models have cost each node, in single updates: float64 [nodes].

    A node that has made k trainings since its last global model sends all k updates, which costs
    k^2 times its `global_share`. They never cost more than k, as if each had been published.
    """
    group = file["cycles"]
    total, cost, trainings = np.zeros((3, len(group["node"])))
    kinds = [name.decode() for name in group["kind"][:].tolist()]
    handover = [place for place, name in enumerate(kinds) if name == HANDOVER.name]
    had_average, life = np.zeros(len(total), bool), np.zeros(len(total), np.int32)
    names = "private_steps", "global_share", "models_averaged", "staleness", "incarnation"
    for block in _blocks(group, *names, "messages_out"):
        for steps, share, averaged, staleness, lives, sent in zip(*block, strict=True):
            trainings += steps.clip(0)
            # Before its first average, a node hands its own model to those that restart.
            is_seen = sent[:, handover].any(axis=1) & ~(had_average & (lives == life))
            is_seen |= ~np.isfinite(share)
            cost += trainings**2 * np.where(is_seen, 0.0, share)
            cost[is_seen & (trainings > 0)] = np.inf
            ended = averaged > 0
            total[ended] += np.minimum(cost, trainings)[ended]
            cost[ended] = trainings[ended] = 0.0
            had_average, life = staleness >= 0, lives
    return total + np.minimum(cost, trainings)


def _models_averaged(file: Upgraded) -> dict[str, float]:
    """The fewest models in a global model that a node has taken."""
    blocks = (block[block > 0] for (block,) in _blocks(file["cycles"], "models_averaged"))
    fewest = [int(block.min()) for block in blocks if block.size]
    return {"models_averaged_min": min(fewest)} if fewest else {}
