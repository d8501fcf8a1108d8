"""How a run is executed: what it may do with existing files, and when it stops and saves."""

from dataclasses import dataclass, field

from healmpi.engine.stop_conditions import Limits
from healmpi.runs.trace.request import Request


@dataclass(frozen=True, slots=True)
class Options:
    """How a run is executed. None of this changes its results.

    - force: replace existing files
    - resume: continue from a checkpoint, if there is one
    - renew: start again if the checkpoint is too old to be read
    - limits: when to stop and when to save
    - rejoins: the run has paused for ranks that return, so existing results are not its own
    - trace: the timeline to write; None: no timeline is written
    """

    force: bool = False
    resume: bool = False
    renew: bool = False
    limits: Limits = field(default_factory=Limits)
    rejoins: bool = False
    trace: Request | None = None
