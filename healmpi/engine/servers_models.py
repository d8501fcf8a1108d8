"""The models that count for clients where a server draws them (`rule.server_draws`).

Such a client gets a model only to train it, so what it holds between its rounds is out of date. The
result of FedAvg is the server's global model. So a client is scored, and ends the run, with the model
of its server, and with its own local layers if it has any.

Ranks gather these models outside the protocol: they count neither as traffic nor as time of a node.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import numpy as np

from healmpi.node import Node


def server_of(node: Node) -> int | None:
    """Return the server that a client follows; None if it knows none, or is a server itself."""
    return None if node.is_hub else next(iter(node.overlay.hubs()), None)


@dataclass(frozen=True, slots=True)
class ServersModels:
    """The global model of each server, float32 [size], by node. Empty if no server draws."""

    models: Mapping[int, np.ndarray]

    @staticmethod
    def joined(of_ranks: Iterable[Mapping[int, np.ndarray]]) -> ServersModels:
        """Return the models of the servers of all ranks."""
        return ServersModels({node: model for part in of_ranks for node, model in part.items()})

    def for_client(self, node: Node) -> np.ndarray | None:
        """Return the model of the node's server; None if the node's own model counts."""
        server = server_of(node) if self.models else None
        return None if server is None else self.models.get(server)

    def model_of(self, node: Node) -> np.ndarray | None:
        """Return the model that counts for a node; None if nothing is learnt."""
        of_server = self.for_client(node)
        return node.model if of_server is None else of_server
