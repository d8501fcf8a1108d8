"""The loop of a peer whose key has the role `watch`. It loads each download whole, in one step."""

import logging
from collections.abc import Callable

import numpy as np

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Offer, SharedState
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel

LOG = logging.getLogger("healmpi.peer")


class WatchingLoop(Loop):
    """See Loop. downloaded_steps: returns the team's steps at the last download."""

    def __init__(
        self,
        model: BorrowedModel,
        layout: Layout,
        shared: SharedState,
        wake: Callable[[], None],
        downloaded_steps: Callable[[], int],
    ):
        super().__init__(model, layout, shared, wake, guard=None)
        self._downloaded_steps = downloaded_steps
        self._has_warned = False

    @property
    def progress(self) -> int:
        return self._other_steps

    @property
    def unsent_steps(self) -> int:
        return 0

    def _count_step(self) -> None:
        """Only downloads count."""

    def submit_last(self, linger_s: float, patience_s: float = 0) -> None:
        self._warn_if_trained()
        self.end_without_model(linger_s)

    def _enter(self, offers: list[Offer]) -> None:
        self._warn_if_trained()
        self._other_steps = self._downloaded_steps()
        super()._enter(offers)

    def _warn_if_trained(self) -> None:
        if not self._has_warned and any(map(self._has_changed, range(len(self._fragments)))):
            self._has_warned = True
            LOG.warning(
                "this peer's key has the role watch, so what its loop has learnt is dropped with "
                "each download; to take part, ask the team's owner for the role train"
            )

    def _has_changed(self, index: int) -> bool:
        trained = self._layout.trained_in(index)
        values = self._model.read(self._layout.fragments[index])
        return not np.array_equal(values[:trained], self._fragments[index].float_base[:trained])
