"""How far a site is in its data. Its own checkpoints and those of its trainer keep that."""

import logging
import math
from typing import Any, NamedTuple

from healmpi.peer.checkpoint.migrations import migrated_position

LOG = logging.getLogger("healmpi.peer")

NO_SEED = -1


class Position(NamedTuple):
    """A site after one of its steps.

    - progress, global_step: the team's two counts now
    - steps, epoch: the site's own steps and finished epochs in this training
    - batches: how many of the present epoch it has trained on, or left to other sites
    - seed: of that epoch's order
    - generators: their states when that epoch began, if its order follows from them and not `seed`
    - batching: how that epoch is cut into batches, or '' if that is unknown
    - site: where the site listens, or its host
    - plan, team_end: the site's last step and the team's, if epochs set them; or else 0
    - marks: of those batches (training/marks.py)
    """

    progress: int = 0
    steps: int = 0
    epoch: int = 0
    batches: int = 0
    seed: int = NO_SEED
    batching: str = ""
    site: str = ""
    global_step: int = 0
    generators: str = ""
    plan: int = 0
    team_end: int = 0
    marks: str = ""

    @staticmethod
    def parse(fields: Any) -> Position | None:
        """The position whose `_asdict` this is; None for anything else."""
        usual = Position._field_defaults
        if not isinstance(fields, dict):
            return None
        fields = migrated_position(fields)
        if any(type(fields.get(name)) is not type(usual[name]) for name in usual):
            return None
        return Position(*(fields[name] for name in usual))

    @property
    def reach(self) -> tuple[int, int, int]:
        """Orders the positions of one training."""
        return self.steps, self.epoch, self.batches

    def at(self, steps: int, epoch: int, batches: int = 0) -> Position:
        """Another position in this training, whose order is unknown."""
        moved = self._replace(steps=steps, epoch=epoch, batches=batches)
        return moved._replace(seed=NO_SEED, generators="", batching="", marks="")

    def after(self, steps: int, epochs: Epochs) -> Position:
        """Where a site would be that had made so many steps itself."""
        epoch, steps_in_epoch = divmod(steps, epochs.steps)
        return self.at(steps, int(epoch), int(steps_in_epoch) * epochs.accumulation)


class Epochs(NamedTuple):
    """The epochs of one training.

    - batches: in each; infinite for a stream
    - accumulation: the batches of a step
    - limit: after how many the training ends; None if the steps of its team decide that
    """

    batches: float
    accumulation: int
    limit: int | None
    is_shuffled: bool

    @property
    def steps(self) -> float:
        """In each epoch."""
        if math.isinf(self.batches):
            return math.inf
        return max(1, math.ceil(self.batches / self.accumulation))


def warn_of_lost_position(cause: str, effect: str) -> None:
    LOG.warning("this site's position in its data is lost, since %s. So %s", cause, effect)
