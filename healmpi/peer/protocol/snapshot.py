"""The state of a team, as a checkpoint holds it and a newcomer downloads it."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.training_history import SAVED_WITH_OTHER_KEY, Training


class Snapshot(NamedTuple):
    """The state of a team at one moment.

    - progress: the steps of all peers together
    - fragments: the model, as float32 and cut as `schema.layout().fragments`; read-only if loaded
    - momentum: that of the outer optimizer, cut likewise; empty without one
    - carried: the *carried state*, which is never averaged, such as integer buffers (records.py)
    - digests: those of the frozen parameters
    - origin: the fingerprint of the team's first model (origin.py), or ''
    - key: the fingerprint of the key with which it was saved, or ''
    - folder: from which it was read
    - position: that of the saving peer in its data, as JSON; None if the checkpoint has none
    - keeps_mean: in this training `rule.step = "auto"` is the plain mean, and a dedicated hub takes
      the options of the step from its first peer
    - global_step: the steps of the fastest peer, as in `Peer.global_step`
    - configs: those of the saving peer's model (training/model/carried/pretrained.py)
    - head_ids: of the heads (round/heads.py) that its fragments have begun from; may be empty
    """

    schema: Schema
    progress: int
    round: int
    fragments: Sequence[np.ndarray]
    momentum: Sequence[np.ndarray]
    carried: bytes
    digests: Mapping[str, str]
    origin: str
    training: Training = Training()
    key: str = ""
    folder: Path | None = None
    position: str | None = None
    keeps_mean: bool = False
    global_step: int = 0
    configs: Mapping[str, str] = {}
    head_ids: Sequence[int] = ()

    def under_key(self, key: str) -> Snapshot:
        """This saved state for a member whose key has that fingerprint. MPI ranks have no key."""
        if not (key and self.key) or key == self.key:
            return self
        return self._replace(training=self.training._replace(source=SAVED_WITH_OTHER_KEY))
