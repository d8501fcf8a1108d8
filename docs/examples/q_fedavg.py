"""The weights of q-FedAvg (Li et al. 2020, arXiv 1905.10497): clients with a high loss count more.

The publication also damps the server's step, with an estimate of the Lipschitz constant; this rule
does not. Its loss is the mean over a client's training, not that of the global model before it.
"""

from dataclasses import dataclass

from healmpi.algorithms.heal.rule import Heal
from healmpi.settings import option

LARGEST_LOSS = 1e9  # the power of a diverged client's loss would overflow


class QFedAvg(Heal):
    """HEAL or FedAvg, with the usual weight of a client times its loss to the power of q."""

    @dataclass(frozen=True, slots=True)
    class Settings(Heal.Settings):
        """Those of Heal, and one more."""

        q: float = option(1.0, "Power of the loss. 0 gives the usual weights.", low=0.0, high=20.0)

    def client_weight(self, client):
        return super().client_weight(client) * min(client.loss, LARGEST_LOSS) ** self.settings.q
