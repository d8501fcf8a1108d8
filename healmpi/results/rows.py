"""Data that a rank passes to the writer: cycles of its nodes, reports of hub groups, faults.

`schema` describes the fields.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from healmpi.results.schema import CYCLE_COLUMNS, SIMULATED

_DECLARED = {one.name: one for one in CYCLE_COLUMNS}


@dataclass(slots=True)
class CycleRows:
    """One cycle of the nodes of a rank.

    The arrays are those of schema.CYCLE_COLUMNS, with a row for each node of the rank. An array
    that is None is stored as missing data.

    - cycle: number of the cycle; warm-up cycles end at 0
    - ticks: number of supersteps
    - class_hits: int64 [classes], correctly classified test samples of all evaluated nodes
    - views: int32 [nodes, size of a view], padded with -1; None: not recorded in this cycle
    - simulated: the arrays in schema.SIMULATED, by name; None in lockstep
    - time_s: time at the end of the cycle; NaN in lockstep
    - common_hubs: number of ids in the views of all live nodes; -1: not counted
    - disturbed: 1 if the cycle had a partition or message loss, else 0; -1: not recorded
    """

    cycle: int
    ticks: int
    accuracy: np.ndarray
    loss: np.ndarray
    own_accuracy: np.ndarray
    train_loss: np.ndarray
    trained: np.ndarray
    alive: np.ndarray
    is_hub: np.ndarray
    incarnation: np.ndarray
    staleness: np.ndarray
    model_crc32: np.ndarray
    seconds: np.ndarray
    messages_out: np.ndarray
    messages_in: np.ndarray
    messages_dropped: np.ndarray
    bytes_out: np.ndarray
    bytes_in: np.ndarray
    class_hits: np.ndarray
    views: np.ndarray | None
    simulated: dict[str, np.ndarray] | None = None
    time_s: float = float("nan")
    common_hubs: int = -1
    disturbed: int = -1
    models_refused: Sequence[int] | None = None
    averages_short: Sequence[int] | None = None
    backdoor_success: np.ndarray | None = None
    scores: np.ndarray | None = None
    averaged_accuracy: np.ndarray | None = None
    averaged_loss: np.ndarray | None = None
    averaged_scores: np.ndarray | None = None
    averaged_own_score: np.ndarray | None = None
    mean_model_score: np.ndarray | None = None
    averaged_s: np.ndarray | None = None
    consensus_distance: np.ndarray | None = None
    link_bytes: np.ndarray | None = None
    steps_trained: np.ndarray | None = None
    steps_kept: np.ndarray | None = None
    steps_open: np.ndarray | None = None
    private_steps: np.ndarray | None = None
    sampling_rate: np.ndarray | None = None
    models_averaged: np.ndarray | None = None
    global_share: np.ndarray | None = None
    hubs_hash: np.ndarray | None = None
    piece: np.ndarray | None = None
    rule_numbers: np.ndarray | None = None

    def column(self, name: str) -> np.ndarray:
        """The data for a table of the group `cycles`."""
        found = (self.simulated or {}).get(name) if name in SIMULATED else getattr(self, name)
        if found is not None:
            return np.asarray(found)
        declared, scores = _DECLARED[name], 0 if self.scores is None else self.scores.shape[1]
        widths = {"node": len(self.alive), "score": scores, "number": 0}
        shape = [widths[dim] for dim in declared.dims[1:]]
        return np.full(shape, declared.missing)


@dataclass(slots=True)
class GroupRow:
    """The report of one member about an attempt to average in a hub group.

    - outcome: index into schema.GROUP_OUTCOMES
    - seconds: wall-clock time
    """

    cycle: int
    attempt: int
    epoch: int
    node: int
    coordinator: int
    outcome: int
    reused: bool
    weight: int
    seconds: float
    members: tuple[int, ...]

    @property
    def size(self) -> int:
        """Number of members."""
        return len(self.members)


@dataclass(slots=True)
class FaultRow:
    """A fault.

    - tick: time of the fault; -1: at the end of the cycle
    - node: affected node; -1: an event that found no victim (kind 'none'), or the start of message
      loss
    - kind: at most 16 bytes
    - detail: at most 128 bytes
    """

    cycle: int
    tick: int
    node: int
    kind: str
    detail: str
