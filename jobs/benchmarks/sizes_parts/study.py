"""The trials for one size of the model, and the cells of the table that follow from them."""

import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

from learners.network import FAST_MBIT
from sizes_parts import loops
from sizes_parts.trial import DEFAULT_CODEC, Figures, Trial, carry_out

Cells = Iterator[tuple[str, str]]
"""The label of a row, and the text in this size's column."""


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

    def traffic(self) -> Cells:
        for codec in self.codecs:
            ratio = self._of_peers("bytes_sent", codec) / self.base.least_bytes
            yield f"bytes sent in a round / 2(n-1)/n models, codec {codec}", f"{ratio:.3f}"
        team = self._run(f"peers, {self.base.codec}", self.base)
        mean = statistics.fmean(process["bytes_sent"] for process in team) / self.base.least_bytes
        yield f"the same for the mean of the peers, codec {self.base.codec}", f"{mean:.3f}"

    def loopback(self) -> Cells:
        gloo_s = self._largest("round_s", "gloo", work=loops.gloo)
        yield "gloo's all-reduce, ms", f"{1000 * gloo_s:.1f}"
        yield "round on loopback / gloo", f"{self._of_peers('round_s') / gloo_s:.2f}"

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
    "bytes": Study.traffic,
    "loopback": Study.loopback,
    "gpu": Study.gpu,
    "prediction": Study.prediction,
}
