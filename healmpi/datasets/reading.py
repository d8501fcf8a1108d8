"""What a run asks of a reader."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from healmpi.datasets.data import Data
from healmpi.datasets.ranks import Peers
from healmpi.settings import UsageError

_OF_THE_RUN = ("wanted", "unscaled", "keeps_tokens", "pretrained", "peers")


@dataclass(frozen=True, slots=True)
class Reading:
    """All that a reader knows besides its source.

    - name: that of the resulting Dataset
    - settings: the options of the format
    - refused: makes the error for a source that cannot be used, from what was expected
    - wanted, unscaled, keeps_tokens, pretrained, peers: see Data
    """

    name: str
    settings: Any
    refused: Callable[[str], UsageError]
    wanted: str
    unscaled: bool
    keeps_tokens: bool
    pretrained: str
    peers: Peers

    @classmethod
    def of(
        cls, data: Data, name: str, settings: Any, refused: Callable[[str], UsageError]
    ) -> Reading:
        """The reading for the task and the model with which a data set was configured."""
        of_run = {field: getattr(data, field) for field in _OF_THE_RUN}
        return cls(name, settings, refused, **of_run)

    def require(self, holds: object, allowed: str) -> None:
        """Raise `refused(allowed)` unless the condition holds."""
        if not holds:
            raise self.refused(allowed)
