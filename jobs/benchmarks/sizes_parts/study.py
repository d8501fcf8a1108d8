"""The trials for one size of the model, and the cells of the table that follow from them."""

from __future__ import annotations

import importlib.util
import math
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from itertools import pairwise

from costs.common import spread
from learners.network import FAST_MBIT
from sizes_parts import baselines, loops
from sizes_parts.trial import DEFAULT_CODEC, Figures, Trial, carry_out

Cells = Iterator[tuple[str, str]]
"""The label of a row, and the text in this size's column."""

LINK_S = 30
"""About so long a slow link is measured, but for 2 to 10 rounds."""

CLOSING_STEP_S = 0.1
"""The least sleep of a step before `close`. Each of these steps changes all values."""

GPU_STEP_S = 0.3
GPU_ROUNDS = 3
PREDICTION_DEADLINE_S = 600


class TrialFailed(Exception):
    """Its argument is the name of the trial."""


@dataclass
class Study:
    """Carries out each trial when a measure first needs it.

    - base: the Peers that sleep, on loopback and with the first of the codecs
    - figures: of each process, by the name of the trial; None if it has failed
    """

    base: Trial
    codecs: list[str]
    link_mbit: float
    blocks: int
    figures: dict[str, list[Figures] | None] = field(default_factory=dict)

    def _run(self, name: str, trial: Trial) -> list[Figures]:
        if name not in self.figures:
            began_at = time.monotonic()
            team = carry_out(trial)
            if team and len({process.get("checksum") for process in team}) > 1:
                print("The processes have ended with different models.", file=sys.stderr)
                team = None
            self.figures[name] = team
            took_s = time.monotonic() - began_at
            print(f"{trial.parameters / 1e6:g} million, {name}: {took_s:.0f} s", file=sys.stderr)
        if (team := self.figures[name]) is None:
            raise TrialFailed(name)
        return team

    def _largest(self, figure: str, name: str, **changes: object) -> float:
        """Return the largest figure among the processes of a trial that differs from the base."""
        return max(process[figure] for process in self._run(name, replace(self.base, **changes)))

    def _of_peers(self, figure: str, codec: str | None = None) -> float:
        codec = codec or self.base.codec
        return self._largest(figure, f"peers, {codec}", codec=codec)

    def _gloo_s(self) -> float:
        return self._largest("round_s", "gloo", work=baselines.gloo)

    def memory(self) -> Cells:
        for codec in self.codecs:
            models = self._of_peers("peak_bytes", codec) / self.base.model_bytes
            yield f"further memory / model, codec {codec}", f"{models:.1f}"

    def traffic(self) -> Cells:
        for codec in self.codecs:
            ratio = self._of_peers("bytes_sent", codec) / self.base.least_bytes
            yield f"bytes sent in a round / 2(n-1)/n models, codec {codec}", f"{ratio:.3f}"
        team = self._run(f"peers, {self.base.codec}", self.base)
        mean = statistics.fmean(process["bytes_sent"] for process in team) / self.base.least_bytes
        yield f"the same for the mean of the peers, codec {self.base.codec}", f"{mean:.3f}"

    def loopback(self) -> Cells:
        gloo_s = self._gloo_s()
        yield "gloo's all-reduce, ms", f"{1000 * gloo_s:.1f}"
        yield "round on loopback / gloo", f"{self._of_peers('round_s') / gloo_s:.2f}"
        if importlib.util.find_spec("torchft"):
            torchft_s = self._largest("round_s", "torchft", work=baselines.torchft)
            yield "torchft's round / gloo", f"{torchft_s / gloo_s:.2f}"

    def processor(self) -> Cells:
        def mean_s(name: str, **changes: object) -> float:
            team = self._run(name, replace(self.base, **changes))
            return statistics.fmean(process["round_processor_s"] for process in team)

        gloo_s = mean_s("gloo", work=baselines.gloo)
        yield "processor time of gloo's all-reduce, ms", f"{1000 * gloo_s:.1f}"
        for codec in self.codecs:
            ratio = mean_s(f"peers, {codec}", codec=codec) / gloo_s
            yield f"processor time of a round / gloo's, codec {codec}", f"{ratio:.2f}"

    def encryption(self) -> Cells:
        gloo_s = self._gloo_s()
        ranks_s = self._largest("round_s", "ranks", under_mpirun=True)
        yield "round under mpirun, not encrypted / gloo", f"{ranks_s / gloo_s:.2f}"
        curve_s = self._largest("added_s", "curve", work=baselines.curve)
        yield "processor time of CURVE for a round / gloo", f"{curve_s / gloo_s:.2f}"

    def link(self) -> Cells:
        bytes_per_s = self.link_mbit * 1e6 / 8
        rounds = min(10, max(2, math.floor(LINK_S * bytes_per_s / self.base.least_bytes)))
        slow = {"link_mbit": self.link_mbit, "rounds": min(rounds, self.base.rounds)}
        round_s = self._largest("round_s", "link", **slow)
        bound_s = self._largest("bytes_sent", "link", **slow) / bytes_per_s
        label = f"round at {self.link_mbit:g} Mbit/s"
        yield f"{label}, s", f"{round_s:.2f}"
        yield f"{label} / (bytes sent / rate)", f"{round_s / bound_s:.2f}"

    def close(self) -> Cells:
        step_s = max(self.base.step_s, CLOSING_STEP_S)
        close_s = self._largest(
            "close_s", "close", work=loops.closing, link_mbit=self.link_mbit, step_s=step_s
        )
        all_reduce_s = 8 * self.base.least_bytes / (self.link_mbit * 1e6)
        label = f"`close` at {self.link_mbit:g} Mbit/s"
        yield f"{label}, s", f"{close_s:.2f}"
        yield f"{label} / all-reduce in float32", f"{close_s / all_reduce_s:.2f}"

    def step(self) -> Cells:
        copy_s = self._largest("copy_s", "copy", work=baselines.copy, processes=1)
        yield "copy of the model, ms", f"{1000 * copy_s:.1f}"
        wall_s = self._of_peers("longest_step_s")
        yield "longest `step()` / copy, wall clock", f"{wall_s / copy_s:.2f}"
        processor_s = self._of_peers("longest_step_processor_s")
        yield "longest `step()` / copy, processor time", f"{processor_s / copy_s:.2f}"

    def loop(self) -> Cells:
        team = self._run("loop", replace(self.base, work=loops.computing, rounds=self.blocks))

        def means(figure: str) -> list[float]:
            blocks = zip(*(process[figure] for process in team), strict=True)
            return [statistics.fmean(block) for block in blocks]

        around_s = [statistics.fmean(neighbours) for neighbours in pairwise(means("bare_step_s"))]
        turns = zip(means("peer_step_s"), around_s, strict=True)
        yield "step of the bare loop, ms", f"{1000 * statistics.median(around_s):.0f}"
        yield "loop with a Peer / bare loop", spread([peer_s / bare_s for peer_s, bare_s in turns])
        yield "its steps in a round", f"{statistics.median(means('steps_in_round')):.0f}"

    def gpu(self) -> Cells:
        trial = replace(
            self.base,
            work=loops.waiting_for_a_device,
            rounds=GPU_ROUNDS,
            codec=DEFAULT_CODEC,
            step_s=GPU_STEP_S,
        )
        team = self._run("gpu", trial)
        mean = {name: statistics.fmean(process[name] for process in team) for name in team[0]}
        models = max(process["peak_bytes"] for process in team) / trial.model_bytes
        yield "a GPU's loop: steps between averages", f"{mean['interval']:.1f}"
        yield "a GPU's loop: time of a round in `step()`, s", f"{mean['loop_s']:.3f}"
        yield "a GPU's loop: processor time of a round, s", f"{mean['processor_s']:.3f}"
        yield "a GPU's loop: further memory / model in float32", f"{models:.1f}"

    def prediction(self) -> Cells:
        command = [sys.executable, "-m", "healmpi", "predict", "--dtype=bfloat16"]
        command += [f"--parameters={self.base.parameters}", f"--peers={self.base.processes}"]
        command += [f"--step-s={GPU_STEP_S}", f"--mbit={FAST_MBIT}", "--round-trip-ms=0"]
        printed = subprocess.check_output(command, text=True, timeout=PREDICTION_DEADLINE_S)
        _, interval, *_ = printed.splitlines()
        yield "a GPU's loop: predicted steps between averages", interval.split()[-1]


MEASURES: dict[str, Callable[[Study], Cells]] = {
    "memory": Study.memory,
    "bytes": Study.traffic,
    "loopback": Study.loopback,
    "processor": Study.processor,
    "encryption": Study.encryption,
    "link": Study.link,
    "close": Study.close,
    "step": Study.step,
    "loop": Study.loop,
    "gpu": Study.gpu,
    "prediction": Study.prediction,
}
