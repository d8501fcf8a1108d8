"""Refuses a fixed graph whose nodes cannot all reach each other.

Its pieces would learn separate models, and the run would be taken for a result of the algorithm.
"""

import numpy as np

from healmpi.config.configuration import Config
from healmpi.overlay.periodic import Periodic
from healmpi.overlay.pieces import links_of, pieces_of
from healmpi.overlay.static import Graph


def check_connected(config: Config) -> None:
    """Raise UsageError if the graph is in pieces, unless the rule sends no messages."""
    topology, choice = config.chosen.topology, config.chosen.choices["topology"]
    is_suspect = choice.own or (isinstance(topology, Graph) and topology.may_be_in_pieces)
    if not is_suspect or not config.chosen.rule.kinds or not isinstance(topology, Graph | Periodic):
        return
    with choice.called("links"):
        links = _all_links(topology)
    if not np.isin(links[1], range(topology.nodes)).all():
        return  # the run refuses these ids when it creates its nodes
    smallest = np.unique(pieces_of(topology.nodes, links))
    if len(smallest) > 1:
        raise choice.refusal(
            f"its graph of {topology.nodes} nodes is in {len(smallest)} pieces, so node 0 cannot "
            f"reach node {smallest[1]}; expected a connected graph, or rule.name = 'isolated'"
        )


def _all_links(topology: Graph | Periodic) -> np.ndarray:
    """The links of a graph, or of all graphs of a sequence: int32 [2, links]."""
    nodes = range(topology.nodes)
    if isinstance(topology, Graph):
        return links_of({node: topology.links(node) for node in nodes})
    steps = range(topology.period)
    graphs = [{node: topology.links(node, step) for node in nodes} for step in steps]
    return np.hstack([*map(links_of, graphs)])
