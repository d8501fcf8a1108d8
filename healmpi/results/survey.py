"""Reads all cycles of a merged file once, for its verdict and its figures of merit."""

from collections import Counter, defaultdict
from typing import Any

import numpy as np

from healmpi.files import stored_options
from healmpi.results import curves
from healmpi.results.schema import PHASES, ROBUST, STEPS
from healmpi.results.scores import prefix_in, scores_of
from healmpi.results.upgrade import Upgraded
from healmpi.results.writer import row_ranges

_MESSAGES = ("messages_out", "messages_in", "messages_dropped")


class Survey:
    """Sums over the nodes of a run.

    - sent, accepted, dropped: int64 [kinds], messages
    - totals: sum of `bytes_out`, and of each table in schema.ROBUST
    - seconds: sum of each phase
    - curve: lists with a value for each cycle. `live`, `hubs` and `evaluated` count live nodes,
      those with `score` are means of the main score, and those with `leading` of the leading one;
      for the others see curves.py
    - prefix: that of the leading score
    - busy_s, present_s: for `work_s` of live nodes and `uplink_s` of hubs, their sum over the
      learning cycles, and the time for which these nodes were there; 0 in lockstep
    - arrivals_and_departures: the rows in which other nodes are alive than in the row before
    - diverged: number of losses that are NaN or infinity
    - first_diverged: table, cycle and node of the first of them
    """

    def __init__(self, file: Upgraded):
        cycles = file["cycles"]
        self.config: dict[str, Any] = stored_options.of_file(file)
        self._scores = scores_of(cycles)
        self.prefix = prefix_in(self.config["task"]["score"], self._scores[0])
        self.attacks = curves.Attacks(file["faults"], int(file.attrs["nodes"]))
        self.cycles: np.ndarray = cycles["cycle"][:]
        self.times: np.ndarray = cycles["time_s"][:]
        self.sent, self.accepted, self.dropped = np.zeros((3, len(cycles["kind"])), np.int64)
        self.totals = Counter[str]()
        self.seconds = np.zeros(len(PHASES))
        self.busy_s = defaultdict[str, float](float)
        self.present_s = defaultdict[str, float](float)
        self.arrivals_and_departures: list[int] = []
        self._alive_before = np.ones((1, int(file.attrs["nodes"])), bool)
        self.diverged = 0
        self.first_diverged = ("", 0, 0)
        self.curve = defaultdict[str, list[float]](list)
        stored = [one for one in cycles.values() if one.ndim > 1]
        for start, stop in row_ranges(stored):
            self._add_work(cycles, slice(start, stop))
            self._add_learning(cycles, slice(start, stop))

    def _add_work(self, cycles: Any, rows: slice) -> None:
        for total, name in zip((self.sent, self.accepted, self.dropped), _MESSAGES, strict=True):
            total += cycles[name][rows].sum(axis=(0, 1), dtype=np.int64)
        self.seconds += cycles["seconds"][rows].sum(axis=(0, 1))
        for name in ROBUST:
            self.totals[name] += int(cycles[name][rows].sum(dtype=np.int64))
        block = curves.block_of(cycles, ("link_bytes", "bytes_out"), rows)
        self.totals["bytes_out"] += int(block["bytes_out"].sum(dtype=np.int64))
        self.curve["link_bytes"] += curves.link_bytes(block, self.config).tolist()

    def _add_learning(self, cycles: Any, rows: slice) -> None:
        block = curves.block_of(cycles, (*curves.ALL_SCORE_TABLES, "alive", "is_hub"), rows)
        alive, hubs = curves.live_and_hubs(block)
        is_different = np.diff(alive, axis=0, prepend=self._alive_before).any(axis=1)
        self.arrivals_and_departures += (rows.start + np.flatnonzero(is_different)).tolist()
        self._alive_before = alive[-1:]
        main = curves.scores_in(block, alive)[0]
        honest = self.attacks.honest(alive, self.cycles[rows])
        leading = curves.scored_with(block, self._scores, self.prefix)
        columns = curves.steps_in(curves.block_of(cycles, (*STEPS, "alive"), rows)) | {
            "live": alive.sum(axis=1),
            "hubs": hubs.sum(axis=1),
            "evaluated": main.count,
            "score": main.mean,
            "leading": curves.fair_score(leading, main.nodes).mean,
            "honest_leading": curves.fair_score(leading, honest).mean,
            "honest_score": curves.fair_score(block, honest).mean,
        }
        for name, values in columns.items():
            self.curve[name] += values.tolist()

        trained = alive & (cycles["trained"][rows] != 0)
        for name, nodes in (("loss", main.nodes), ("train_loss", trained)):
            self._add_diverged(name, nodes & ~np.isfinite(cycles[name][rows]), rows)
        if np.isfinite(self.times).any():
            lasted_s = np.diff(self.times, prepend=0.0)[rows, None]
            for name, nodes in (("work_s", alive), ("uplink_s", hubs)):
                counted = nodes & (self.cycles[rows, None] >= 1)
                busy_s = np.where(counted, np.nan_to_num(cycles[name][rows]), 0.0)
                self.busy_s[name] += float(busy_s.sum())
                self.present_s[name] += float((counted * lasted_s).sum())

    def _add_diverged(self, name: str, wrong: np.ndarray, rows: slice) -> None:
        if wrong.any():
            row, node = np.argwhere(wrong)[0]
            cycle = int(self.cycles[rows][row])
            if not self.diverged or cycle < self.first_diverged[1]:
                self.first_diverged = name, cycle, int(node)
            self.diverged += int(wrong.sum())


def of_each_rank(file: Upgraded, name: str) -> np.ndarray:
    """A counter or time of each rank: [ranks], 0 if the run has none."""
    return file["ranks"].get(name, np.zeros(len(file["ranks/state"]), np.int64))[:]
