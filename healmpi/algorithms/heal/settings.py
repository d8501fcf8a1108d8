"""The options of HEAL's rule, and which of them go together."""

from dataclasses import dataclass, replace
from typing import Any, ClassVar

from healmpi.algorithms.eager import trains_on_option
from healmpi.algorithms.outer_optimizers import (
    NONE,
    RATES,
    correction_option,
    decay_option,
    initial_option,
    momentum_option,
    outer_option,
    rate_option,
    tau_option,
)
from healmpi.algorithms.participation import check_fanout, fanout_option, participation_option
from healmpi.node import HUBS, Setup
from healmpi.settings import Section, option

DEFAULT_ATTEMPTS = 3
MOST_ATTEMPTS = 100

BY_HUBS = "hubs"
BY_MODELS = "models"
BY_SAMPLES = "samples"

GROUP = "group"
P2P = "p2p"
"""How hubs average among themselves, see hub_averaging.py."""

BY_NODES = "nodes"
"""Who remembers the outer momentum: all nodes. With `BY_HUBS` only hubs do."""

NEXT = "next"
DROP = "drop"
"""What happens to a model that arrives too late."""

AT_RANDOM = "random"
EVENLY = "even"
"""How a client chooses its hubs."""

HEAVIEST = 2**31 - 1
"""Largest weight in a message between hubs, where weights are sent as 32-bit numbers."""


def weighting_option() -> Any:
    """Return the option `rule.weighting`."""
    return option(
        BY_HUBS,
        "How hubs weight their averages. 'hubs': all models and all hub averages count equally, "
        "as in HEAL. 'models': a hub's average is weighted by its number of models. 'samples': "
        "models and hub averages are weighted by their number of training samples, as in FedAvg. "
        "'heal-fast' gives all nodes the same share, unless this is 'samples'.",
        choices=(BY_HUBS, BY_MODELS, BY_SAMPLES),
    )


def hubs_train_option() -> Any:
    """Return the option `rule.hubs_train`."""
    return option(
        False,
        "Whether hubs and servers also train, and include their own model in the average. In the "
        "publications they do not, so their samples are not used. It is true by default where "
        "nodes have their own data (data.partition = 'natural').",
    )


@dataclass(frozen=True, slots=True)
class HealSettings(Section):
    """Options of HEAL's rule."""

    title: ClassVar[str] = "rule"
    fanout: int = fanout_option()
    weighting: str = weighting_option()
    hub_choice: str = option(
        AT_RANDOM,
        "How a client chooses among Elevator's hubs. 'random': anew in each round, as published. "
        "'even': so that all hubs have equally many clients, which stay with them.",
        choices=(AT_RANDOM, EVENLY),
    )
    delta_ticks: int = option(
        1,
        "delta: number of ticks that a hub waits for models after the overlay step. In simulated and "
        "real time, a tick stands for the time that models need to arrive; training time is added.",
        low=1,
        high=10_000,
    )
    group_attempts: int = option(
        0,
        "Attempts per cycle to form a hub group and average in it. 0 selects 3, or the number of "
        "servers if that is larger.",
        low=0,
        high=MOST_ATTEMPTS,
    )
    hubs_train: bool = hubs_train_option()
    newcomers_ask: bool = option(
        False,
        "Whether a node that joins during the run (churn) first requests the global model. "
        "Otherwise it trains and sends its initial model, which is averaged with the others. "
        "`faults.newcomer_start` takes precedence.",
    )
    control_variates: bool = option(
        False,
        "SCAFFOLD: clients correct their gradients with control variates, which are "
        "sent with the models. Needs plain SGD.",
    )
    hub_exchange: str = option(
        GROUP,
        "How hubs average: 'group', the hubs agree on a group and run an MPI reduction in it; "
        "'p2p', each hub sends its average to all others, as published.",
        choices=(GROUP, P2P),
    )
    confirm_commits: bool = option(
        False,
        "hub_exchange 'group': start an average only after all hubs have confirmed the "
        "same member list. This tolerates a Byzantine coordinator and costs one tick "
        "per attempt.",
    )
    late: str = option(
        NEXT,
        "Simulated and real time: what a hub does with a model that arrives after it has "
        "finished collecting. 'next': use it in the next round. 'drop': discard it.",
        choices=(NEXT, DROP),
    )
    quorum: float = option(
        1.0,
        "Simulated and real time: a hub stops collecting before delta once it has models from "
        "this share of the clients of its last round. With 0 it waits until delta, and so it does "
        "with 1 if clients choose their hub anew in each round (`hub_choice`).",
        low=0.0,
        high=1.0,
    )
    trains_on: bool = trains_on_option()
    keeps_answers: bool = option(
        False,
        "With `trains_on`: whether a client keeps an answer that arrives after its next model was "
        "sent, and adopts it if no newer one comes in time. All algorithms with hubs or servers "
        "that set `trains_on` also set this.",
    )
    trains_ahead: bool = option(
        False,
        "With `run.seconds` or random phases: whether a client trains and sends its next update "
        "while it waits for its answer, so that two rounds overlap. Each update is then one round "
        "old. It takes the place of `trains_on` and `keeps_answers`.",
    )
    participation: float = participation_option()
    outer: str = outer_option()
    outer_rate: float = rate_option()
    outer_momentum: float = momentum_option()
    outer_memory: str = option(
        BY_NODES,
        "Which nodes keep the momentum of 'momentum' and 'nesterov'. 'nodes': all nodes, so that "
        "new hubs continue with it. 'hubs': only hubs, so it is lost when a hub is lost. 'adam' "
        "and 'yogi' always behave like 'hubs'.",
        choices=(BY_NODES, BY_HUBS),
    )
    outer_decay: float = decay_option()
    outer_tau: float = tau_option()
    outer_initial: str = initial_option()
    outer_correction: str = correction_option()


def resolved(settings: HealSettings, topology: Any) -> HealSettings:
    """Return the settings with automatic values replaced. Raises UsageError."""
    servers = topology.hubs_wanted if topology.static else 0
    attempts = settings.group_attempts or min(MOST_ATTEMPTS, max(DEFAULT_ATTEMPTS, servers))
    settings = replace(
        settings,
        fanout=settings.fanout or 1,
        group_attempts=attempts,
        outer_rate=settings.outer_rate or RATES[settings.outer],
    )
    check_fanout(settings, topology, HUBS)
    if settings.control_variates and settings.outer != NONE:
        why = "SCAFFOLD's control variates assume that the average is the next global model"
        raise settings.refusal("outer", f"expected {NONE!r} with rule.control_variates: {why}")
    if settings.hubs_train and settings.control_variates and settings.participation < 1.0:
        why = "SCAFFOLD with partial participation does not support hubs that train"
        allowed = "expected false with rule.control_variates and rule.participation below 1"
        cure = "set it so if the samples of hubs may stay unused"
        raise settings.refusal("hubs_train", f"{allowed}: {why}; {cure}")
    return settings


def check_learner(settings: HealSettings, rate: float | None) -> None:
    """Raise UsageError if SCAFFOLD is set and steps are not plain SGD; see `Rule.check_learner`."""
    if settings.control_variates and rate is None:
        needed = (
            "learner.optimizer = 'sgd', the learning rate is constant, and learner.momentum, "
            "learner.proximal and learner.clip_norm are 0"
        )
        why = (
            "a control variate is the mean gradient (x - y) / (K * learning_rate), which is "
            "exact only for plain SGD steps"
        )
        raise settings.refusal("control_variates", f"expected false unless {needed}: {why}")


def check_samples(settings: Any, samples: int) -> None:
    """Raise UsageError if this number of samples is too large for a weight."""
    if settings.weighting == BY_SAMPLES and samples > HEAVIEST:
        allowed = (
            f"expected {BY_HUBS!r} or {BY_MODELS!r} with {samples} training samples; "
            f"'samples' allows at most {HEAVIEST}"
        )
        raise settings.refusal("weighting", allowed)


def usual_weight(settings: HealSettings, samples: int) -> int:
    """Return the weight that `rule.weighting` gives to the model of a node with so many samples."""
    return samples if settings.weighting == BY_SAMPLES else 1


def sent_weight(setup: Setup) -> int:
    """Return the `number` of a node's MODEL: the size of its shard if that is its weight, else 0."""
    return setup.samples if setup.settings.weighting == BY_SAMPLES else 0


def trains_on(setup: Setup) -> bool:
    """Whether `trains_on` is set and has an effect."""
    return setup.settings.trains_on and not setup.pace.in_step


def may_overlap(settings: Any, has_ledger: bool) -> bool:
    """Whether these are HEAL's settings, and `trains_ahead` has an effect in self-timed rounds.

    A ledger rules it out, since a hub would average other models than those that were signed.
    """
    is_set = isinstance(settings, HealSettings) and settings.trains_ahead
    return is_set and can_overlap(settings) and not has_ledger


def can_overlap(settings: HealSettings) -> bool:
    """Whether each client sends one plain model to one hub in each round."""
    return settings.participation == 1.0 and settings.fanout == 1 and not settings.control_variates
