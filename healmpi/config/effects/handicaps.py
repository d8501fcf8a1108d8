"""Finds the combinations in which an algorithm can learn much worse than its options suggest.

tests/algorithms/test_no_hidden_handicap.py requires all others to learn nearly as well as without
their codec, and as without lost messages.
"""

from healmpi.algorithms.codecs.codec import INT2, TOPK
from healmpi.algorithms.heal.rule import Heal
from healmpi.config.configuration import Config
from healmpi.config.sections import LOCKSTEP
from healmpi.faults.kinds import Loss


def handicaps_of(config: Config) -> list[str]:
    """A sentence with the reason for each handicap of a resolved configuration."""
    return [sentence for sentence in (_of_codec(config), _of_loss(config)) if sentence]


def _of_codec(config: Config) -> str:
    rule = config.chosen.rule
    codec = config.rule.codec
    if codec == TOPK:
        reason = "most changes wait for later rounds, which slows small models most"
    elif codec == INT2 and not (rule.common_model or rule.packs_itself):
        reason = "its nodes have no common model, so whole models are rounded to four levels"
    else:
        return ""
    return f"{config.title} can learn worse with rule.codec = {codec!r}: {reason}"


def _of_loss(config: Config) -> str:
    is_planned = any(event.kind == Loss.name for event in config.fault_events())
    loses_messages = is_planned or config.network.loss or config.network.gemodel
    waits = issubclass(config.chosen.rule, Heal) and config.clock.kind != LOCKSTEP
    # Otherwise the period covers each round with its deadlines, see clocks/period.py.
    has_several_servers = config.chosen.topology.static and config.hubs_wanted > 1
    may_skip_cycles = has_several_servers or config.run.seconds or config.clock.period_s
    if not (loses_messages and waits and may_skip_cycles):
        return ""
    reason = "it sends no model twice, so a round can wait for its deadline"
    return f"{config.title} can be much slower if messages are lost: {reason}"
