"""Tells the user early if evaluation takes most of a run's time, and which options reduce it."""

from healmpi.config.configuration import Config
from healmpi.engine.end_of_cycle import Progress, Watch
from healmpi.job.process import note

LEAST_S = 1.0
"""Evaluations get no note before they have taken this time, since the first is often slow."""


def noting_long_evaluation(config: Config, watch: Watch) -> Watch:
    """A watch that calls `watch`, and prints the note when it first holds."""
    is_noted = False

    def noting(state: Progress) -> None:
        nonlocal is_noted
        if not is_noted and state.evaluation_s > max(LEAST_S, state.wall_s / 2):
            is_noted = True
            note(f"evaluation takes more than half of the time; {_cures(config)}")
        watch(state)

    return noting


def _cures(config: Config) -> str:
    evaluation = config.evaluation
    interval = "every_s" if evaluation.every_s else "every"
    cures = [f"raise evaluation.{interval} (now {getattr(evaluation, interval):g})"]
    if (scored := evaluation.nodes or config.run.nodes) > 1:
        cures.insert(0, f"set evaluation.nodes to fewer than {scored}")
    return f"{', '.join(cures)}, or score fewer samples with data.test_samples"
