"""The figures by which machines are compared, and whether times mean anything (docs/classes.md).

A cycle is *whole* if the run has all its hubs, they average together, and all live nodes get an
average. Whole cycles before the first fault give the speed, once their times are steady. The first
one after it ends the healing.

The times decide only which cycles count, never how many are run, so they change no model.
"""

from typing import NamedTuple

import numpy as np

from healmpi.results import steady_time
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

WIDEST = 0.1
"""How far the interval may reach to either side of a headline figure, as a share of it."""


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

    @property
    def averaging_s(self) -> np.ndarray:
        return self.seconds - self.training_s


def figures(file: Upgraded) -> dict[str, float]:
    """The figures of `results.headline`; none for a run without it, or an incomplete one."""
    if not _has_figures(file):
        return {}
    ranks = file["ranks"]
    model_gb = ranks["model_bytes"][0] / 1e9
    found = {"peak_memory_mb": ranks["peak_memory_bytes"][:].max() / 1e6}
    if "allreduce_s" in ranks:
        found["allreduce_s"] = ranks["allreduce_s"][0]
        found["allreduce_gb_per_s"] = file.attrs["ranks"] * model_gb / found["allreduce_s"]

    cycles = _cycles(file)
    timed = _timed(file, cycles)
    if len(timed.seconds):
        found |= _speed(timed, model_gb)
        if "allreduce_s" in ranks:
            found["allreduce_ratio"] = found["allreduce_s"] / found["averaging_s"]
        if "bare_s" in ranks:
            found["bare_s"] = ranks["bare_s"][0]
            found["bare_ratio"] = found["bare_s"] / found["averaging_s"]
    if (of_warm_up := cycles.seconds[file["cycles/cycle"][:] < 1]).size:
        found["overlay_s"] = of_warm_up[-1]
    is_after = file["cycles/cycle"][:] >= _first_fault(file)
    if (whole_again := np.flatnonzero(cycles.is_whole[is_after])).size:
        found["healing_cycles"] = whole_again[0] + 1
        found["healing_s"] = cycles.seconds[is_after][: whole_again[0] + 1].sum()
    return found


def _has_figures(file: Upgraded) -> bool:
    return "model_bytes" in file["ranks"] and bool(file.attrs["complete"])


def _first_fault(file: Upgraded) -> float:
    """Its cycle; infinite if there is none."""
    return min(file["faults/cycle"][:][file["faults/kind"][:] != b"none"], default=np.inf)


def _timed(file: Upgraded, cycles: _Cycles) -> _Cycles:
    """The whole cycles before the first fault, without those whose times were not yet steady."""
    numbers = file["cycles/cycle"][:]
    is_in_range = (numbers >= FIRST_TIMED_CYCLE) & (numbers < _first_fault(file))
    rows = np.flatnonzero(cycles.is_whole & is_in_range)
    steady = rows[steady_time.warm_up(cycles.averaging_s[rows]) :]
    return _Cycles(*(column[steady] for column in cycles))


def _speed(timed: _Cycles, model_gb: float) -> dict[str, float]:
    """The figures of one or more timed cycles."""
    averaged_gb = np.median(timed.trained) * model_gb
    averaging_s = steady_time.trimmed_mean(timed.averaging_s)
    found = {
        "timed_cycles": len(timed.seconds),
        "cycle_s": steady_time.trimmed_mean(timed.seconds),
        "averaging_s": averaging_s,
        "busiest_link_models": np.median(timed.busiest_bytes) / 1e9 / model_gb,
        "averaging_gb_per_s_min": averaged_gb / timed.averaging_s.max(),
        "averaging_gb_per_s_max": averaged_gb / timed.averaging_s.min(),
    }
    half_width = steady_time.half_width(timed.averaging_s)
    if np.isfinite(half_width):
        found["averaging_interval"] = half_width
    if half_width <= WIDEST:
        found["averaging_gb_per_s"] = averaged_gb / averaging_s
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
    """Warnings if the ranks did not have cores of their own, or there is no headline figure."""
    return (_too_many_threads(file) or _waited_for_core(file)) + _no_headline(file)


def _no_headline(file: Upgraded) -> list[str]:
    if not _has_figures(file):
        return []
    seconds = _timed(file, _cycles(file)).averaging_s
    half_width = steady_time.half_width(seconds)
    if half_width <= WIDEST:
        return []
    if len(seconds) < steady_time.LEAST:
        reason = f"it needs {steady_time.LEAST} timed cycles, and the run has {len(seconds)}"
    else:
        reason = f"its interval is +-{100 * half_width:.1f} %, and the limit {100 * WIDEST:.0f} %"
    return [f"there is no headline figure: {reason}. Run more cycles before the first fault"]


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
