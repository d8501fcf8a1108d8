"""A model of which each rank has a whole copy. The loop keeps the copies equal, as DDP does."""

import numpy as np

from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.peer.training.model.borrowed import BorrowedModel


class Replicas:
    """One rank's access to a replicated model. parallelism.py describes the interface.

    - own: this rank's copy
    """

    def __init__(self, own: BorrowedModel, ranks: Ranks):
        self.own = own
        self._ranks = ranks
        self.module = own.module
        self.size = own.size
        self.buffers = own.buffers
        self.places = own.places
        self.most_carried = own.most_carried
        self.description = own.description
        self.frozen_digests = own.frozen_digests
        self.carried = own.carried
        self.carried_digests = own.carried_digests
        self.load_carried = own.load_carried
        self.local_state = own.local_state
        self.load_local = own.load_local
        self.after_step = own.after_step
        self.wants_pause = own.wants_pause
        self.close = own.close

    def load(self, vector: np.ndarray | None, span: tuple[int, int], exactly: bool) -> np.ndarray:
        """Set the values of a span. All ranks call this, and only the first has a vector.

        Returns what BorrowedModel.load does.
        """
        start, stop = span
        if vector is None:
            vector = np.empty(stop - start, np.float32)
        self._ranks.broadcast(vector)
        return self.own.load(vector, exactly, start)
