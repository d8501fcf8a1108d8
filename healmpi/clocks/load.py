"""What a node sends and trains on in a round. Timeouts and the period allow for it."""

from collections.abc import Sequence
from typing import NamedTuple

from healmpi.algorithms.codecs.codec import NONE, exact_floats, floats_of_rounded_model, floats_sent
from healmpi.algorithms.heal.settings import may_overlap
from healmpi.config.catalogue import Chosen
from healmpi.config.configuration import Config
from healmpi.node import HUBS
from healmpi.state import record


class Load(NamedTuple):
    """What a node sends and trains on.

    - whole: floats that are sent as a model, without a codec; timeouts among hubs allow for them.
      If rounds overlap, the floats of a rounded model
    - usual, largest: the same with the codec of the run
    - samples: samples of an average node in one training
    - of_nodes: the same for each node
    - handover: floats to wait for when fetching a model, if the rule sends fewer; otherwise 0
    - traffic: floats that the busiest node sends or receives in an average round among peers
    """

    whole: int
    usual: int
    largest: int
    samples: int
    of_nodes: Sequence[int] = ()
    handover: int = 0
    traffic: int = 0


@record
class Rehearsed(NamedTuple):
    """The floats that a node of a custom rule sends or receives in a round, see rehearsal.py.

    - most: in any round, if that is less than a model; otherwise 0
    - traffic: see Load; 0: unknown
    """

    most: int = 0
    traffic: int = 0


AS_DECLARED = Rehearsed()


def load_of(
    config: Config,
    model_size: int,
    buffers: int,
    sizes: Sequence[int],
    rehearsed: Rehearsed = AS_DECLARED,
) -> Load:
    """The load of a run. For the arguments see choose.py:clock_of."""
    chosen = config.chosen
    whole, vectors = chosen.vector_size(model_size), len(chosen.rule.message_vectors)
    each = whole // vectors
    exact = exact_floats(each, model_size, buffers)
    usual, largest = floats_sent(
        config.rule, each, exact, chosen.rule.packs_itself, chosen.rule.common_model
    )
    samples = chosen.learner.samples_of_job(round(sum(sizes) / len(sizes))) if sizes else 0
    of_nodes = [chosen.learner.samples_of_job(size) for size in sizes]
    traffic = rehearsed.traffic or _receivers(chosen) * vectors * largest
    overlaps = chosen.self_timed and may_overlap(chosen.rule_settings, chosen.has_ledger)
    if overlaps and config.rule.codec != NONE:
        # No answer and no group then has more than a rounded model, see codecs/named_versions.py.
        rounded = floats_of_rounded_model(config.rule.codec, each, exact)
        return Load(rounded, usual, rounded, samples, of_nodes, model_size, traffic)
    if rehearsed.most:
        return Load(whole, rehearsed.most, rehearsed.most, samples, of_nodes, model_size, traffic)
    handover = model_size if whole < model_size else 0
    if largest < each and chosen.rule.needs != HUBS:  # with hubs, a model hop allows for float32
        # A model is handed over without the codec, behind the packed ones of a round.
        handover = model_size + chosen.topology.view_size * vectors * largest
    return Load(whole, vectors * usual, vectors * largest, samples, of_nodes, handover, traffic)


def _receivers(chosen: Chosen) -> int:
    """Number of peers that get a node's model in a round. Without a fanout, all may."""
    if chosen.rule.most_receivers:
        return chosen.rule.most_receivers
    return getattr(chosen.rule_settings, "fanout", 0) or chosen.topology.view_size
