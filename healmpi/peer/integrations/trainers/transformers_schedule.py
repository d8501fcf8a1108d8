"""Leads a Hugging Face Trainer through steps that others have made, or that came before a restart.

So its scheduler, intervals, end, progress bar and checkpoints all count those steps.
"""

from __future__ import annotations

from typing import Any

from torch.optim.lr_scheduler import ReduceLROnPlateau
from transformers import TrainerControl, optimization
from transformers.trainer_callback import DefaultFlowCallback

METRIC_SCHEDULERS = ReduceLROnPlateau, getattr(optimization, "GreedyLR", ReduceLROnPlateau)


def obstacle_of(trainer: Any) -> str:
    """Why this Trainer cannot skip steps, or ''."""
    if not (hasattr(trainer, "_run_epoch") and hasattr(trainer, "_initial_global_step")):
        return "its transformers is older than 5.27"
    if is_layerwise(trainer.lr_scheduler):
        return "a layer-wise optimizer hides its schedulers"
    return ""


def is_layerwise(scheduler: Any) -> bool:
    """With layer-wise GaLore or APOLLO, the Trainer's optimizer and scheduler are placeholders."""
    return type(scheduler).__name__ == "LayerWiseDummyScheduler"


def skip_to(step: int, trainer: Any, control: TrainerControl, scheduled: int = 0) -> None:
    """Raise `global_step`, and ask `control` for the logs, evaluations and saves on the way.

    - scheduled: the steps that the scheduler has had before the training began again
    """
    state = trainer.state
    flow = DefaultFlowCallback()
    skipped = max(0, min(step, state.max_steps) - state.global_step)
    for _ in range(skipped):
        state.global_step += 1
        flow.on_step_end(trainer.args, state, control)
        counts_steps = not isinstance(trainer.lr_scheduler, METRIC_SCHEDULERS)
        if counts_steps and state.global_step > scheduled:
            trainer.lr_scheduler.step()

    # The Trainer divides its sums of losses by the steps since these two.
    trainer._globalstep_last_logged += skipped
    trainer._initial_global_step += skipped
