"""The figures by which machines are compared, and whether times mean anything (docs/classes.md).

A cycle is *whole* if the run has all its hubs, they average together, and all live nodes get an
average. Whole cycles before the first fault give the speed, and the first one after it ends the
healing.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from healmpi.results.hosting import as_index, of_ranks, threads_and_cores
from healmpi.results.schema import PHASES
from healmpi.results.upgrade import Upgraded
from healmpi.results.writer import row_ranges
from healmpi.settings import plural

NOT_MEANINGFUL = "so the times are not meaningful"

MOST_CORE_WAIT = 0.1
"""The share of its time that a rank may wait for a core."""

FIRST_TIMED_CYCLE = 2
"""In cycle 1 the ranks map their memory and open their connections."""


class _Cycles(NamedTuple):
    """Arrays with a value for each cycle.

    - seconds: wall time of the slowest rank, without evaluation
    - training_s: the longest training of a rank. No model travels before it has ended
    - trained: number of nodes that have trained
    - busiest_bytes: the most bytes of models that a node has received, or sent
    """

    seconds: np.ndarray
    training_s: np.ndarray
    trained: np.ndarray
    busiest_bytes: np.ndarray
    is_whole: np.ndarray


def figures(file: Upgraded) -> dict[str, float]:
    """The figures of `results.headline`; none for a run without it, or an incomplete one."""
    ranks = file["ranks"]
    if "model_bytes" not in ranks or not file.attrs["complete"]:
        return {}
    model_gb = ranks["model_bytes"][0] / 1e9
    found = {"peak_memory_mb": ranks["peak_memory_bytes"][:].max() / 1e6}
    if "allreduce_s" in ranks:
        found["allreduce_s"] = ranks["allreduce_s"][0]
        found["allreduce_gb_per_s"] = file.attrs["ranks"] * model_gb / found["allreduce_s"]

    cycles = _cycles(file)
    numbers = file["cycles/cycle"][:]
    faults = file["faults/cycle"][:][file["faults/kind"][:] != b"none"]
    is_before = numbers < min(faults, default=np.inf)
    is_timed = cycles.is_whole & is_before & (numbers >= FIRST_TIMED_CYCLE)
    if is_timed.any():
        found["cycle_s"] = np.median(cycles.seconds[is_timed])
        models = np.median(cycles.trained[is_timed])
        averaging_s = (cycles.seconds - cycles.training_s)[is_timed]
        found["averaging_s"] = np.median(averaging_s)
        found["averaging_gb_per_s"] = models * model_gb / found["averaging_s"]
        found["averaging_gb_per_s_min"] = models * model_gb / averaging_s.max()
        found["averaging_gb_per_s_max"] = models * model_gb / averaging_s.min()
        found["busiest_link_models"] = np.median(cycles.busiest_bytes[is_timed]) / 1e9 / model_gb
        if "allreduce_s" in ranks:
            found["allreduce_ratio"] = found["allreduce_s"] / found["averaging_s"]
        if "bare_s" in ranks:
            found["bare_s"] = ranks["bare_s"][0]
            found["bare_ratio"] = found["bare_s"] / found["averaging_s"]
    if (whole_again := np.flatnonzero(cycles.is_whole[~is_before])).size:
        found["healing_cycles"] = whole_again[0] + 1
        found["healing_s"] = cycles.seconds[~is_before][: whole_again[0] + 1].sum()
    return found


def _cycles(file: Upgraded) -> _Cycles:
    group = file["cycles"]
    first, count = (file["ranks"][name][:].tolist() for name in ("first_node", "node_count"))
    hosted = of_ranks(file["provenance"].attrs, int(file.attrs["nodes"]), first, count)
    phases = [phase != "evaluation" for phase in PHASES]
    hub_count = file.attrs["hub_count"]
    with_small_group = file["groups/cycle"][:][file["groups/size"][:] < hub_count]
    carries_model = group["carries_model"][:] != 0
    blocks = []
    for start, stop in row_ranges([group["seconds"], group["bytes_in"], group["bytes_out"]]):
        of_nodes = group["seconds"][start:stop]
        of_ranks_s = np.array([of_nodes[:, as_index(nodes)].sum(axis=1) for nodes in hosted])
        seconds = of_ranks_s[:, :, phases].sum(axis=2).max(axis=0)
        training_s = of_ranks_s[:, :, PHASES.index("train")].max(axis=0)
        alive = group["alive"][start:stop] != 0
        is_stale = alive & (group["staleness"][start:stop] != 0)
        has_hubs = group["is_hub"][start:stop].sum(axis=1) >= hub_count
        are_apart = np.isin(group["cycle"][start:stop], with_small_group)
        is_whole = alive.any(axis=1) & ~is_stale.any(axis=1) & has_hubs & ~are_apart
        trained = group["trained"][start:stop].sum(axis=1)
        ways = [group[f"bytes_{way}"][start:stop][:, :, carries_model] for way in ("in", "out")]
        busiest_bytes = np.sum(ways, axis=3).max(axis=(0, 2))
        blocks.append(_Cycles(seconds, training_s, trained, busiest_bytes, is_whole))
    return _Cycles(*map(np.concatenate, zip(*blocks, strict=True)))


def notes(file: Upgraded) -> list[str]:
    """A warning if the ranks did not have cores of their own."""
    return _too_many_threads(file) or _waited_for_core(file)


def _waited_for_core(file: Upgraded) -> list[str]:
    if "core_wait_share" not in file["ranks"]:
        return []
    shares = np.nan_to_num(file["ranks/core_wait_share"][:])
    if shares.max() <= MOST_CORE_WAIT:
        return []
    waited = f"rank {shares.argmax()} waited for a core for {100 * shares.max():.0f} % of its time"
    return [f"{waited}, {NOT_MEANINGFUL}"]


def _too_many_threads(file: Upgraded) -> list[str]:
    """A warning about the first host whose ranks had more threads than cores, if there is one."""
    for threads, cores, host in threads_and_cores(file["ranks"]):
        if threads > cores:
            return [f"{threads} threads shared {plural(cores, 'core')} on {host}, {NOT_MEANINGFUL}"]
    return []
