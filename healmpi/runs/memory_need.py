"""Estimates the memory of a run, and refuses one that cannot fit before the system kills it.

There are two figures. The *expected* peak is shown, recorded, and decides whether the ranks of a
suite can each take a whole run. Only the *least* that the run can need leads to a refusal. It counts
what all nodes hold when their first training ends, and leaves out whatever depends on chance.
"""

import math
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.codecs.codec import NONE, TOPK
from healmpi.clocks.choose import links_of, machines_of
from healmpi.clocks.load import load_of
from healmpi.clocks.realtime.deferred_evaluation import MOST_KEPT_BYTES
from healmpi.config.configuration import Config
from healmpi.config.sections import LOCKSTEP, REALTIME, SIMULATED
from healmpi.engine import budget
from healmpi.faults.kinds import Bursts, Crash, Trace
from healmpi.job.process import note
from healmpi.job.ranks import Ranks, Refused
from healmpi.learning.footprint import Footprint
from healmpi.learning.privacy.options import SAMPLE
from healmpi.machine import allocator, memory
from healmpi.network.machines import ALWAYS
from healmpi.node import HUBS, SLICES
from healmpi.overlay.elevator import Elevator
from healmpi.settings import UsageError, plural
from healmpi.transport.clock import TICKS_IN_S

SURE_PART = 0.55
"""The part of `Rule.peak_models` that a run without early faults has with any options and nodes."""

_IS_FOR_CUDA = any(Path(folder, "torch/lib/libtorch_cuda.so").exists() for folder in sys.path)

TORCH_BYTES = 320e6 if _IS_FOR_CUDA else 170e6
"""What importing and using torch adds to a process, without the pages of its files."""

FILE_BYTES = 270e6 if _IS_FOR_CUDA else 100e6
"""The pages of libraries. They count as resident, but the system can drop them."""

VIEW_ENTRY_BYTES = 4.0, 100.0
"""The least and the expected memory for each entry of a view that changes."""

ANSWERED_ID_BYTES = 12.0
"""The memory for an id in a view that Elevator has from another rank, and in its own answer."""

MARGIN = 1.5
"""The factor by which a real peak may exceed the expected one."""


class NeedsMoreRanks(Exception):
    """The run may not fit into this process, beside the runs of the other ranks."""


class Need(NamedTuple):
    """The peak of one or more processes in bytes, without FILE_BYTES."""

    least: float
    expected: float


def check(
    config: Config,
    footprint: Footprint,
    nodes: int,
    ranks: Ranks,
    sharers: int = 0,
    keeps_state: bool = False,
) -> Need:
    """Return what this rank needs. Called on all ranks together.

    - nodes: the number of nodes of this rank
    - sharers: how many processes of this machine have runs like this one; 0: no other could help
    - keeps_state: whether the run can be extended, see Limits.keep

    Raises NeedsMoreRanks if there are sharers, and otherwise Refused.
    """
    need, limits = need_of(config, footprint, nodes, ranks.size), memory.limits()
    if footprint.is_built:
        queued = queued_bytes(config, footprint.floats, ranks.size, keeps_state)
        need = need._replace(expected=need.expected + queued * nodes / config.run.nodes)
    if sharers:
        if any(MARGIN * need.expected * (sharers if one.key else 1) > one.size for one in limits):
            raise NeedsMoreRanks
        return need
    may_exceed = any(need.expected * (ranks.size if one.key else 1) > one.size for one in limits)
    if not config.limits.check_memory or not ranks.anywhere(may_exceed):
        return need
    exceeded = _exceeded(ranks.of_all((tuple(need), [tuple(one) for one in limits])))
    for total, count, limit in exceeded:
        if total.least > limit.size:
            raise Refused(str(_refusal(config, footprint, _sentence(total, count, limit))))
    if exceeded and not footprint.is_preliminary:
        note(f"{_sentence(*exceeded[0])}, so it may be killed; {_cures(config, footprint)}")
    return need


def described(need: Need, ranks: int) -> str:
    """What a dry run says about the need of its first rank."""
    where = "in one process" if ranks == 1 else f"on the first of {ranks} ranks"
    return f"about {memory.text_of(need.expected + FILE_BYTES)} {where}"


def _exceeded(of_ranks: list[tuple]) -> list[tuple[Need, int, memory.Limit]]:
    """The limits below the expected need of their ranks, with that need and the number of ranks."""
    needs, limits = defaultdict[str, list[Need]](list), {}
    for rank, (need, of_rank) in enumerate(of_ranks):
        for limit in map(memory.Limit._make, of_rank):
            key = limit.key or f"{limit.what} of rank {rank}"
            needs[key].append(Need(*need))
            limits[key] = limit
    found = []
    for key in sorted(limits, key=lambda key: limits[key].size):
        total = Need(*map(sum, zip(*needs[key], strict=True)))
        if total.expected > limits[key].size:
            found.append((total, len(needs[key]), limits[key]))
    return found


def _sentence(need: Need, ranks: int, limit: memory.Limit) -> str:
    where = f" for {plural(ranks, 'rank')} together" if ranks > 1 else ""
    sizes = f"about {memory.text_of(need.expected)} of memory{where}"
    sizes += f" (at least {memory.text_of(need.least)})"
    return f"the run needs {sizes}, but {limit.what} has {memory.text_of(limit.size)}"


def _refusal(config: Config, footprint: Footprint, sentence: str) -> UsageError:
    allowed = f"{sentence}; {_cures(config, footprint)}"
    allowed += "; limits.check_memory = false starts it anyway"
    return UsageError("run.nodes", config.run.nodes, allowed)


def _cures(config: Config, footprint: Footprint) -> str:
    cures = ["fewer nodes"] if config.run.nodes > 1 else []
    if config.learns:
        cures += [f"a smaller model{config.chosen.model.sized_by}"]
    if queued_bytes(config, footprint.floats, 1, True):
        cures += ["a clock.period_s in which the links carry the models of a cycle"]
    if footprint.step_bytes > 4 * footprint.floats:
        cures += ["a smaller learner.batch_size"]
    if _states(config) and config.learner.optimizer_state == "keep":
        cures += ["learner.optimizer_state = 'fresh'"]
    return f"use {', '.join(cures)}, or ranks on more machines" if cures else "use more memory"


# The estimate.


def need_of(config: Config, footprint: Footprint, nodes: int, ranks: int) -> Need:
    """What this process needs with so many of the run's nodes, if the run has so many ranks."""
    allocator.return_once()  # such as what reading the data has needed
    share = nodes / config.run.nodes
    used = max(0.0, memory.own_bytes() - footprint.dropped_bytes(share))
    topology = config.chosen.topology
    entries = 0 if topology.static else nodes * topology.view_size
    least, expected = (used + entries * size for size in VIEW_ENTRY_BYTES)
    if isinstance(topology, Elevator) and config.learns:
        expected += (1 - share) * entries * topology.view_size * ANSWERED_ID_BYTES
    if config.learns:
        least += _least_for_learning(config, footprint, share)
        expected += _expected_for_learning(config, footprint, share, ranks)
        expected += 0 if "torch" in sys.modules else TORCH_BYTES
    return Need(least, max(least, expected, footprint.peak_so_far - FILE_BYTES))


def _expected_for_learning(config: Config, footprint: Footprint, share: float, ranks: int) -> float:
    """Bytes. share: the part of the run's nodes that this rank has."""
    nodes, vector = share * config.run.nodes, 4 * footprint.floats
    participation = config.chosen.participation
    ever_train = 1 - (1 - participation) ** config.run.cycles
    of_node = ever_train + (_vectors(config) - 1) * participation
    if config.rule.codec != NONE and not config.chosen.rule.packs_itself:
        # Unpacked copies. A node that sends changes also keeps their base and what was left out.
        of_node += ever_train * (2.5 if config.rule.codec == TOPK else 0.5)
    of_rank = 2.0  # an average, and the next model while the last is still held
    if ranks > 1:
        # Models that a single process would pass by reference arrive as copies.
        of_node += (1 - 1 / ranks) * (2 if config.hubs_wanted else 1)
        of_rank += 2
    of_node += config.results.save_models
    found = vector * (nodes * of_node + of_rank)
    if config.clock.kind == REALTIME and config.evaluation.every:
        found += min(MOST_KEPT_BYTES, vector * nodes * config.run.cycles / config.evaluation.every)
    if config.learner.device == "cpu":
        keepers = nodes * ever_train if config.learner.optimizer_state == "keep" else 1
        states = 2 if config.chosen.task.has_optimizer else _states(config)
        found += 4 * footprint.trained_floats * states * keepers
        found += max(footprint.step_bytes, footprint.evaluation_bytes)
    return found + footprint.unbuilt_bytes(share)


def queued_bytes(config: Config, floats: int, ranks: int, keeps_state: bool) -> float:
    """The models that wait for links which are slower than the period, on all ranks together.

    The default period allows for the links, and clients wait for an answer before they send again.
    """
    chosen, run = config.chosen, config.run
    is_timed = config.clock.kind != LOCKSTEP and config.clock.period_s and floats
    if not is_timed or chosen.rule.needs in (HUBS, SLICES):
        return 0.0
    try:
        links = links_of(config, floats)
    except UsageError:
        return 0.0  # it is reported when the clock is made
    load = load_of(config, floats, 0, ())
    if links is None or not load.traffic:
        return 0.0
    period = max(1, round(config.clock.period_s * TICKS_IN_S))
    cycles: float = budget.last_cycle(config, period)
    if run.megabytes:
        float_bytes = 1e6 * config.network.model_mb / floats or 4
        cycles = min(cycles, 1e6 * run.megabytes / (run.nodes * load.traffic * float_bytes))
    drops_late = config.clock.kind == SIMULATED and not (keeps_state or run.megabytes)

    def passing(ticks_per_float: Sequence[float], floats_in_cycle: float) -> np.ndarray:
        """The share of a cycle's messages that each of these links carries in a period."""
        return period / np.maximum(period, floats_in_cycle * np.array(ticks_per_float or [0]))

    def waiting(passed: np.ndarray) -> float:
        """The number of cycles whose messages wait at an average link."""
        # What is sent after that share of the run cannot arrive, see simulated/late_models.py.
        return cycles * float(np.mean((1 - passed) * (passed if drops_late else 1)))

    up = passing(links.capacities.up, load.traffic)
    down = passing(links.capacities.down, load.traffic * float(up.mean()))
    # The messages of a cycle share a model, but each rank gets a copy. At a downlink they come
    # from several nodes.
    receivers = load.traffic / load.largest
    copies = min(receivers, ranks)
    models = copies * waiting(up) + receivers * float(up.mean()) * waiting(down)
    return 4 * load.usual * run.nodes * min(models, copies * cycles)


def _least_for_learning(config: Config, footprint: Footprint, share: float) -> float:
    """Like `_expected_for_learning`. Which nodes train is unknown, so it holds for sums of ranks."""
    trainers = share * _sure_trainers(config, footprint)
    is_calm = _is_calm(config) and footprint.is_exact
    vectors = max(1.0, SURE_PART * _vectors(config)) if is_calm else 1.0
    found = 4 * footprint.floats * trainers * vectors
    if config.learner.device == "cpu" and trainers:
        keepers = trainers if config.learner.optimizer_state == "keep" else 0
        states = _states(config) if footprint.is_exact else 0
        found += 4 * footprint.trained_floats * states * keepers
        if config.privacy.unit != SAMPLE:  # DP-SGD takes a batch in parts
            found += footprint.step_bytes / 2 * min(1.0, trainers)
    return found + footprint.unbuilt_bytes(share) / 2


def _vectors(config: Config) -> float:
    rule, settings = config.chosen.rule, config.chosen.rule_settings
    found = rule.peak_models
    if rule.common_model and not config.chosen.choices["rule"].own:
        found += settings.outer != "none"
        found += 3 * settings.control_variates
    return found


def _states(config: Config) -> int:
    """The vectors that a node's optimizer surely has."""
    if config.chosen.task.has_optimizer:
        return 0
    return 2 if config.learner.optimizer != "sgd" else int(config.learner.momentum > 0)


def _is_calm(config: Config) -> bool:
    """Whether all nodes of a shipped algorithm make two whole rounds, as for `peak_models`."""
    run, chosen = config.run, config.chosen
    return (
        config.clock.kind == LOCKSTEP
        and run.cycles >= 2
        and not (run.until_goal or run.megabytes)
        and not (chosen.choices["rule"].own or chosen.choices["topology"].own)
        and chosen.participation == 1
        and all(event.cycle > 2 for event in config.fault_events())
    )


def _sure_trainers(config: Config, footprint: Footprint) -> float:
    """A number of nodes that complete their first training, whatever chance decides."""
    nodes, chosen = config.run.nodes, config.chosen
    if chosen.choices["rule"].own or chosen.choices["topology"].own:
        return 0.0
    found = float(nodes)
    if not getattr(chosen.rule_settings, "hubs_train", False):
        found -= 2 * config.hubs_wanted  # until they are elected, more nodes may act as hubs
    for event in config.fault_events():
        if event.kind in (Trace.name, Bursts.name) or (event.kind == Crash.name and event.mtbf_s):
            return 0.0
        if event.cycle == 1:
            named = len(event.nodes) + event.dose + event.best_connected + config.hubs_wanted
            found -= math.ceil(event.fraction * nodes) + named
    return max(0.0, found) * chosen.participation * _share_in_time(config, footprint)


def _share_in_time(config: Config, footprint: Footprint) -> float:
    """A share of the nodes whose first training ends before the run does."""
    if config.clock.kind == LOCKSTEP:
        return 1.0
    if config.compute.availability != ALWAYS:
        return 0.0
    run = config.run
    lengths_s = [length for length in (run.seconds, run.cycles * config.clock.period_s) if length]
    if not lengths_s:
        return config.clock.patience / 2  # the period allows for that share
    if config.clock.kind != SIMULATED:
        return 0.0
    machines, samples = (
        machines_of(config),
        config.chosen.learner.samples_of_job(footprint.most_samples),
    )
    half = min(lengths_s) * TICKS_IN_S / 2
    return sum(machines.work(node, samples) < half for node in range(run.nodes)) / run.nodes / 2
