"""The version of the computation, and the corrections that have raised it.

A run that resumes with the same version gives the bits of an uninterrupted run. So does one that no
correction since its version concerns. Any other run continues, says what is different, and its
results record from which cycle.

Whoever changes what a run computes raises VERSION and adds a correction. The stored checkpoints of
tests/engine/checkpoints/test_stored_checkpoints.py notice such a change.
"""

import math
from collections.abc import Callable
from typing import NamedTuple

from healmpi.algorithms.adpsgd import AdPsgd
from healmpi.algorithms.allreduce.rule import AllReduce
from healmpi.algorithms.asynchronous_server import FedBuff
from healmpi.algorithms.butterfly.rule import Butterfly
from healmpi.algorithms.codecs.codec import BF16, FEW_BITS, NONE
from healmpi.algorithms.gasloc import GASLoC
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.clocks.period import has_clients
from healmpi.config.sections import REALTIME
from healmpi.engine.events.timing import Timing
from healmpi.faults import restarts
from healmpi.faults.kinds import Loss, Partition
from healmpi.learning.learners.learner import Learner
from healmpi.learning.models import modes
from healmpi.learning.models.flat import FlatModel
from healmpi.learning.models.huggingface.model import HuggingFace
from healmpi.learning.privacy.options import NODE, SAMPLE
from healmpi.learning.tasks.regression import Regression
from healmpi.messages import PACKET_IDS
from healmpi.node import HUBS, MixingRule
from healmpi.overlay.elevator import Elevator
from healmpi.overlay.standby import Standby
from healmpi.runs.preparation import Prepared

VERSION = 12

HIGHEST_ORDER_BEFORE = 63
"""The highest order of the Rényi divergence with which version 3 planned noise."""


class Correction(NamedTuple):
    """A change of what runs compute.

    - since: the first version that has it
    - text: what is different from then on
    - concerns: whether it can change the results of a run that learns
    """

    since: int
    text: str
    concerns: Callable[[Prepared, Learner], bool]


def _doubles_vectors(run: Prepared, learner: Learner) -> bool:
    return run.config.network.model_mb > 0 and run.vector_size != run.model_size


def _adds_to_buffers(run: Prepared, learner: Learner) -> bool:
    rule, settings = run.config.chosen.rule, run.config.chosen.rule_settings
    overshoots = issubclass(rule, GASLoC) and settings.outer_rate > 1
    return learner.buffers > 0 and (overshoots or issubclass(rule, FedBuff | AdPsgd))


def _flat(learner: Learner) -> FlatModel | None:
    """The network of a learner; None if it trains perceptrons in batches."""
    return getattr(learner, "flat", None)


def _has_constants(run: Prepared, learner: Learner) -> bool:
    return (flat := _flat(learner)) is not None and len(flat.constants) > 0


def _keeps_parts(run: Prepared, learner: Learner) -> bool:
    return (flat := _flat(learner)) is not None and modes.keeps_parts(flat.module)


def _has_padding(run: Prepared, learner: Learner) -> bool:
    data = learner.dataset
    # A classifier took its end token for padding, even in texts without any.
    guessed = isinstance(run.config.chosen.model, HuggingFace) and data.has_classes
    return guessed or data.has_ignored or (data.has_tokens and data.train_x.ndim == 3)


def _is_assembled(run: Prepared, learner: Learner) -> bool:
    return isinstance(model := run.config.chosen.model, HuggingFace) and model.is_assembled


def _is_rwkv(run: Prepared, learner: Learner) -> bool:
    config = getattr(flat.module, "config", None) if (flat := _flat(learner)) else None
    return getattr(config, "model_type", "") == "rwkv"


def _has_own_scores(run: Prepared, learner: Learner) -> bool:
    task = learner.task
    may_pool = bool(task.factory) or isinstance(task, Regression)
    return may_pool and learner.own_tests is not None


def _measures_whole_test_set(run: Prepared, learner: Learner) -> bool:
    return getattr(learner, "joins_batches", False) and not run.config.task.score


def _attends_on_gpu(run: Prepared, learner: Learner) -> bool:
    model = run.config.chosen.model
    return run.config.learner.device == "cuda" and (model.reads_tokens or not model.name)


def _is_heal_fast(run: Prepared, learner: Learner) -> bool:
    return issubclass(run.config.chosen.rule, HealFast)


def _has_other_noise(run: Prepared, learner: Learner) -> bool:
    """DP-SGD has, and so have runs with the system's noise or an epsilon that needs high orders."""
    privacy = run.config.privacy
    if privacy.unit != NODE:
        return privacy.unit == SAMPLE
    # For one Gaussian mechanism, the best order is about 2 log(1 / delta) / epsilon.
    needs_high_order = 0 < privacy.epsilon < 2 * math.log(1 / privacy.delta) / HIGHEST_ORDER_BEFORE
    return needs_high_order or learner.noise_seed is None


def _returns_probabilities(run: Prepared, learner: Learner) -> bool:
    logits = getattr(learner, "logits", None)
    return logits is not None and logits.are_converted


def _waits_longer_after_restarts(run: Prepared, learner: Learner) -> bool:
    pace = run.clock.pace
    is_longer = pace.handover > 2 * max(pace.model_hop, pace.scatter)
    return is_longer and restarts.may_ask(run.config.fault_events())


def _has_own_rule_on_links(run: Prepared, learner: Learner) -> bool:
    has_costs = run.clock.links is not None or run.config.network.model_mb > 0
    return has_costs and bool(run.config.chosen.choices["rule"].own)


def _has_long_lists(run: Prepared, learner: Learner) -> bool:
    is_large = run.config.run.nodes >= PACKET_IDS and run.clock.links is not None
    return is_large and issubclass(run.config.chosen.rule, AllReduce)


def _rounds_whole_models(run: Prepared, learner: Learner) -> bool:
    rule = run.config.chosen.rule
    return run.config.rule.codec in FEW_BITS and not (rule.common_model or rule.packs_itself)


def _may_pack_tuples(run: Prepared, learner: Learner) -> bool:
    rule = run.config.chosen.rule
    has_own_send = issubclass(rule, MixingRule) and rule.send is not MixingRule.send
    return has_own_send and run.config.rule.codec not in (NONE, BF16)


def _restarts_with_codec(run: Prepared, learner: Learner) -> bool:
    return run.config.rule.codec != NONE and _waits_longer_after_restarts(run, learner)


def _waits_for_slices(run: Prepared, learner: Learner) -> bool:
    return issubclass(run.config.chosen.rule, Butterfly) and not run.clock.pace.in_step


def _has_budget_on_links(run: Prepared, learner: Learner) -> bool:
    return run.config.run.megabytes > 0 and run.clock.links is not None


def _aborts_at_failures(run: Prepared, learner: Learner) -> bool:
    return run.config.failures_abort


def _may_empty_views(run: Prepared, learner: Learner) -> bool:
    """Whether it is to be expected that, in some cycle, no peer in a view of Elevator answers."""
    topology, events = run.config.chosen.topology, run.config.fault_events()
    if not isinstance(topology, Elevator):
        return False
    lost = run.config.network.loss + sum(one.fraction for one in events if one.kind == Loss.name)
    unanswered = min(1, 2 * lost)  # the request or its answer
    is_cut = any(one.kind == Partition.name for one in events)
    return is_cut or unanswered**topology.view_size > 1e-3


def _has_untrained_layers(run: Prepared, learner: Learner) -> bool:
    hubs_train = getattr(run.config.chosen.rule_settings, "hubs_train", False)
    all_have_trained = hubs_train and run.clock.pace.in_step
    return bool(run.config.model.local and run.config.hubs_wanted) and not all_have_trained


def _has_new_period(run: Prepared, learner: Learner) -> bool:
    """A stopped run keeps the timing with which it began."""
    clock, config = run.clock, run.config
    if not isinstance(clock, Timing) or clock.is_former or config.clock.period_s:
        return False
    if clock.pace.work:
        return True
    if config.chosen.rule.needs == HUBS:
        return not clock.pace.in_step and (has_clients(config.chosen) or not config.run.seconds)
    return clock.links is not None or config.clock.kind == REALTIME


def _elects_hubs(run: Prepared, learner: Learner) -> bool:
    return run.clock.pace.hubs_change and not run.clock.pace.in_step


def _checks_elected_hubs(run: Prepared, learner: Learner) -> bool:
    return run.config.chosen.has_ledger and _elects_hubs(run, learner)


def _may_take_over_in_training(run: Prepared, learner: Learner) -> bool:
    """Whether it is to be expected that a standby becomes the server before it has sent its model."""
    config, chosen = run.config, run.config.chosen
    has_standbys = isinstance(chosen.topology, Standby) and issubclass(chosen.rule, Heal)
    has_faults = bool(config.fault_events()) or run.clock.away is not None
    takes_time = run.clock.pace.work > 0 or config.clock.kind == REALTIME
    return has_standbys and has_faults and takes_time


def _is_self_timed(run: Prepared, learner: Learner) -> bool:
    """A stopped run keeps the timing with which it began."""
    return run.clock.pace.self_timed


def _packs_among_hubs(run: Prepared, learner: Learner) -> bool:
    config = run.config
    has_several_hubs = issubclass(config.chosen.rule, Heal) and config.hubs_wanted > 1
    return has_several_hubs and config.rule.codec != NONE


CORRECTIONS = (
    Correction(2, "control variates add to network.model_mb", _doubles_vectors),
    Correction(3, "buffers are averaged instead of extrapolated", _adds_to_buffers),
    Correction(3, "constant buffers stay exact", _has_constants),
    Correction(3, "frozen parts stay in evaluation mode", _keeps_parts),
    Correction(3, "the model gets masks and token types, and padding is not scored", _has_padding),
    Correction(3, "the model has all weights of its folder", _is_assembled),
    Correction(3, "an evaluation does not rescale the weights of RWKV", _is_rwkv),
    Correction(3, "own scores use only a node's own test samples", _has_own_scores),
    Correction(3, "attention on a GPU is not fused", _attends_on_gpu),
    Correction(4, "heal-fast counts each change once, with its node's share", _is_heal_fast),
    Correction(4, "the noise of privacy is drawn anew", _has_other_noise),
    Correction(4, "the loss takes the model's outputs as probabilities", _returns_probabilities),
    Correction(4, "a restarted node waits for a whole model", _waits_longer_after_restarts),
    Correction(4, "a custom rule pays for what it sends", _has_own_rule_on_links),
    Correction(5, "heal-fast moves fewer slices and ignores stale probes", _is_heal_fast),
    Correction(5, "a large all-reduce lists its members as a bitmap", _has_long_lists),
    Correction(6, "heal-fast recovers sooner from restarts and lost pulses", _is_heal_fast),
    Correction(
        7, "heal-fast counts each change once, and weights buffers by shares", _is_heal_fast
    ),
    Correction(8, "whole models are rounded to few bits at random", _rounds_whole_models),
    Correction(8, "a restarted node waits for a model in float32", _restarts_with_codec),
    Correction(8, "butterfly asks again for slices, and waits for packed ones", _waits_for_slices),
    Correction(10, "a custom task measures the whole test set at once", _measures_whole_test_set),
    Correction(10, "run.megabytes counts only what has left a node", _has_budget_on_links),
    Correction(10, "a failure aborts queued messages and all reductions", _aborts_at_failures),
    Correction(10, "a node of Elevator keeps its view if nobody answers", _may_empty_views),
    Correction(10, "hubs with untrained local layers are not scored", _has_untrained_layers),
    Correction(10, "the default period and timeouts fit the rule's traffic", _has_new_period),
    Correction(10, "nobody waits for a hub that the overlay has replaced", _elects_hubs),
    Correction(11, "a new hub may average the model that it sent itself", _checks_elected_hubs),
    Correction(12, "the vectors that a MixingRule sends are packed one by one", _may_pack_tuples),
    Correction(12, "a new server does not wait for its own answer", _may_take_over_in_training),
    Correction(12, "a node begins a round as soon as it can", _is_self_timed),
    Correction(12, "rule.codec also packs what hubs average with each other", _packs_among_hubs),
)
"""Changes of how data are read are in datasets/corrections.py."""


def differences(prepared: Prepared, before: int) -> list[str]:
    """What this version computes differently from version `before`, in this run."""
    if before > VERSION:
        return ["the checkpoint is of a later version of healmpi, whose corrections this one lacks"]
    return [text for since, text in _concerning(prepared) if since > before]


def last_correction(prepared: Prepared) -> int:
    """The first version that computes this run as the present one does."""
    return max((since for since, _ in _concerning(prepared)), default=1)


def _concerning(prepared: Prepared) -> list[tuple[int, str]]:
    """The version and the text of each correction that concerns a run."""
    learner = prepared.learner
    if learner is None:
        return []
    of_training = [(one.since, one.text) for one in CORRECTIONS if one.concerns(prepared, learner)]
    return [*of_training, *sorted(prepared.corrected)]
