"""For each option, the conditions that must all be met for it to have an effect.

An option that a data set, rule and so on declares in its `Settings` needs that class; this is
derived. `STATED` has all other options, and further conditions of the declared ones.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields
from typing import Any

from healmpi.algorithms.averages.robust_base import Centred
from healmpi.algorithms.codecs.codec import TOPK
from healmpi.algorithms.heal.settings import P2P
from healmpi.algorithms.outer_optimizers import ADAM, MOMENTUM, NESTEROV, NONE, YOGI
from healmpi.config.catalogue import (
    AVERAGES,
    CUSTOM,
    DATASETS,
    LEARNERS,
    MODELS,
    PARTITIONS,
    RULES,
    TASKS,
    TOPOLOGIES,
)
from healmpi.config.effects.conditions import (
    Condition,
    Fact,
    OneOf,
    Run,
    listed,
    with_any,
    without,
)
from healmpi.config.resolution.averages import AVERAGED
from healmpi.config.sections import LOG, REALTIME, SECTIONS, TIMED, VIRTUAL
from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.datasets.in_python import Parts
from healmpi.faults import plan
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.behaviours.behaviour import OPTIONS as OPTIONS_OF_BEHAVIOURS
from healmpi.faults.kinds import (
    ALL,
    BRIDGE,
    FAULTS,
    HALVES,
    ONE,
    OUTAGES,
    REGION,
    Churn,
    Crash,
    Loss,
)
from healmpi.learning.learners.options import REPLACED_BY_TASK
from healmpi.learning.privacy.options import NODE, SAMPLE
from healmpi.messages import GROUP_REDUCTION
from healmpi.network import machines, profiles
from healmpi.settings import field_names, full_name

Needs = tuple[Condition, ...]

CATALOGUES: dict[str, Mapping[str, Any]] = {
    "data.dataset": DATASETS,
    "data.partition": PARTITIONS,
    "task.name": TASKS,
    "model.name": MODELS,
    "learner.kind": LEARNERS,
    "topology.name": TOPOLOGIES,
    "rule.name": RULES,
    "rule.average": AVERAGES,
    "faults.plan.kind": FAULTS,
}
"""Options that choose a class, and these classes by name. Each declares options of its own."""


def needs_of(option: str) -> Needs:
    """The conditions of 'section.field', the most general one first."""
    title = option.rpartition(".")[0]
    return (*OF_SECTION.get(title, ()), *declared().get(option, ()), *STATED.get(option, ()))


@functools.cache
def required() -> list[tuple[str, OneOf]]:
    """The options that are refused if a condition is not met, each with that condition."""
    return [
        (option, need)
        for option in OPTIONS
        for need in needs_of(option)
        if isinstance(need, OneOf) and need.refuses
    ]


@functools.cache
def declared() -> dict[str, Needs]:
    """The options that classes declare, and the condition that one of these classes is chosen."""
    needs: dict[str, Needs] = {}
    for chooser, catalogue in CATALOGUES.items():
        takers: dict[str, list[str]] = {}
        for name, kind in catalogue.items():
            for option in _options_of(kind):
                takers.setdefault(option, []).append(name)
        for option, names in takers.items():
            is_general = len(names) == len(catalogue)
            needs[option] = () if is_general else (_chosen(chooser, tuple(names), option),)
    return needs


def _options_of(kind: Any) -> list[str]:
    """The options that a class declares and uses. `unused` lists those that it only inherits."""
    settings = kind.Event if kind in FAULTS.values() else kind.Settings
    unused = {*getattr(settings, "unused", ()), "codec"}  # a rule declares `codec` to refuse it
    if issubclass(kind, Centred):
        unused.add("before")
    return [full_name(settings, item) for item in fields(settings) if item.name not in unused]


def _chosen(chooser: str, names: tuple[str, ...], option: str) -> Condition:
    """The condition that `chooser` names one of the classes that take `option`."""
    if chooser == "rule.average":
        text = f"the average {listed([repr(name) for name in names], 'or')}"
        return Fact(text, lambda run: any(run[f"rule.{place}"] in names for place in AVERAGED))
    is_about_files = chooser == "data.dataset" and Synthetic.name not in names
    return OneOf(chooser, names, refuses=is_about_files)


def _rules(takes: Callable[[Any], bool]) -> OneOf:
    """The shipped rules with a property, and custom ones."""
    return OneOf("rule.name", (*(name for name, rule in RULES.items() if takes(rule)), CUSTOM))


def _packs_models(rule: Any) -> bool:
    return any(kind.carries_model and kind != GROUP_REDUCTION for kind in rule.kinds)


def _takes_outer_steps(run: Run) -> bool:
    """Rules without the option `outer`, such as GASLoC, always do."""
    return getattr(run.chosen.rule_settings, "outer", "") != NONE


def _has_optimizer_state(run: Run) -> bool:
    is_plain = run["learner.optimizer"] == "sgd" and not run["learner.momentum"]
    return run.chosen.task.has_optimizer or not is_plain


def _lifts(run: Run) -> bool:
    has_budget = run["run.seconds"] or run["run.megabytes"]
    return bool(has_budget) or run["elevator.lift_cycle"] <= run["run.cycles"]


def _has_crashes(run: Run) -> bool:
    return bool(Crash.short(run.sections["faults"]))


def _has_newcomers(run: Run) -> bool:
    return CHURN.holds(run) or run.chosen.restarts_ask


def _may_lack_test_part(run: Run) -> bool:
    """What files contain shows only when they are read."""
    parts = getattr(type(run.chosen.data), "parts", None)
    is_given_in_python = isinstance(parts, Parts) and bool(parts.test)
    return not (run["data.test_file"] or is_given_in_python)


def _is_planned(*kinds: str) -> Callable[[Run], bool]:
    return lambda run: any(event.kind in kinds for event in plan.events_of(run.sections["faults"]))


def _each(title: str, names: str | Iterable[str], *needs: Condition) -> dict[str, Needs]:
    """The same conditions for several options of a section. names: a list, or words."""
    words = names.split() if isinstance(names, str) else names
    return {f"{title}.{name}": needs for name in words}


ALWAYS: Needs = ()
"""Nothing but what the section needs."""

LEARNS = Fact("runs that train models", lambda run: run.chosen.rule.learns)
HAS_TIME = OneOf("clock.kind", TIMED)
HAS_HUBS = Fact("topologies with hubs or servers", lambda run: run.has_hubs)
OUTER_STEPS = Fact("runs with rule.outer, and GASLoC", _takes_outer_steps)
SHIPPED_OPTIMIZER = Fact(
    "tasks without an optimizer of their own", lambda run: not run.chosen.task.has_optimizer
)
GROUPS = Fact("runs with rule.hub_exchange = 'group'", lambda run: run["rule.hub_exchange"] != P2P)
CHURN = Fact("runs with churn", _is_planned(Churn.name))
CRASHES = Fact(
    "runs with faults.crash_fraction, crash_nodes, crash_hubs, crash_best_connected or crash_mtbf_s",
    _has_crashes,
)
ATTACKERS = with_any("faults.byzantine_fraction", "faults.byzantine_nodes")
PARTITIONER = Fact(
    "runs with a partitioner",
    lambda run: bool(run["data.partitioner"] or run["data.factory"]),  # given in Python
)
PRIVATE = OneOf("privacy.unit", (SAMPLE, NODE))

_WITH_VICTIMS = tuple(name for name, kind in FAULTS.items() if kind.hits_nodes)

OF_SECTION: dict[str, Needs] = {
    **dict.fromkeys(("data", "partition", "task", "model", "learner", "privacy"), (LEARNS,)),
    **dict.fromkeys(("network", "compute"), (HAS_TIME,)),
    "evaluation": (LEARNS,),
}
"""What all options of a section need."""


def _of_learning() -> dict[str, Needs]:
    return {
        **_each("data", "dataset factory partition local validation_fraction test_samples"),
        **_each("data", "split_seed scaling augment"),
        "data.options": (with_any("data.factory"),),
        "data.test_fraction": (Fact("data without a test part of their own", _may_lack_test_part),),
        **_each("data", "partitioner_options partitioner_shuffle", PARTITIONER),
        "partition.factory": ALWAYS,
        "partition.options": (with_any("partition.factory"),),
        **_each("task", "name factory goals"),
        "task.options": (with_any("task.factory"),),
        **_each("model", "name factory initial start local"),
        "model.options": (with_any("model.factory"),),
        "learner.kind": ALWAYS,
        **_each("learner", REPLACED_BY_TASK, SHIPPED_OPTIMIZER),
        "learner.momentum": (SHIPPED_OPTIMIZER, OneOf("learner.optimizer", ("sgd",))),
        "learner.final_share": (OneOf("learner.schedule", ("cosine", "linear")),),
        "learner.local_epochs": (without("learner.local_steps"),),
        "learner.optimizer_state": (Fact("optimizers other than plain SGD", _has_optimizer_state),),
        "privacy.unit": ALWAYS,
        **_each("privacy", "epsilon delta noise clip_norm randomness", PRIVATE),
        "privacy.trainings": (PRIVATE, with_any("privacy.epsilon")),
    }


def _of_algorithms() -> dict[str, Needs]:
    adaptive = "outer_decay outer_tau outer_initial outer_correction"
    lifts = Fact("runs that reach this cycle", _lifts)
    return {
        **_each("topology", "name factory"),
        "topology.options": (with_any("topology.factory"),),
        "elevator.lift_cycle": (lifts,),
        "elevator.lift_every": (with_any("elevator.lift_cycle"),),
        "elevator.lift_generator": (with_any("elevator.lift_cycle"),),
        **_each("rule", "name factory"),
        "rule.options": (with_any("rule.factory"),),
        **_each("rule", "average average_options", LEARNS),
        **_each("rule", "hub_average hub_average_options", LEARNS, HAS_HUBS),
        **_each("rule", "client_average client_average_options", LEARNS, HAS_HUBS),
        "rule.codec": (_rules(_packs_models),),
        "rule.codec_share": (OneOf("rule.codec", (TOPK,), refuses=True),),
        **_each("rule", "outer_rate outer_momentum", OUTER_STEPS),
        "rule.outer_memory": (OneOf("rule.outer", (MOMENTUM, NESTEROV)),),
        **_each("rule", adaptive, OneOf("rule.outer", (ADAM, YOGI))),
        **_each("rule", "trains_on late quorum longest_wait left_out", HAS_TIME),
        "rule.exact_copies": (Fact("runs with rule.codec", lambda run: run["rule.codec"] != NONE),),
        "rule.keeps_answers": (HAS_TIME, with_any("rule.trains_on")),
        "rule.failures_abort": (OneOf("clock.kind", (VIRTUAL,)),),
        **_each("rule", "group_attempts confirm_commits", GROUPS),
        "rule.newcomers_ask": (Fact("runs with churn, or restarts from 'ask'", _has_newcomers),),
        "rule.participation": (Fact("runs with several nodes", lambda run: run["run.nodes"] > 1),),
        "rule.keeps_slices": (Fact("earlier versions of healmpi", lambda run: False),),
        "ledger.kind": ALWAYS,
        **_each(
            "ledger", "check_rate unanswered_limit keys", OneOf("ledger.kind", (LOG,), refuses=True)
        ),
    }


def _of_faults() -> dict[str, Needs]:
    spared = "crash_fraction", "crash_nodes", "crash_mtbf_s", "churn_fraction"
    restarts = with_any("faults.crash_restart_after", "faults.crash_restart_after_s")
    cut = OneOf("faults.partition_cut", (HALVES, BRIDGE))
    return {
        **_each("faults", "crash_fraction crash_nodes crash_hubs crash_best_connected"),
        **_each("faults", "crash_cycle crash_point crash_restart_after", CRASHES),
        "faults.crash_dose": (OneOf("faults.crash_hubs", (ONE, ALL)),),
        "faults.crash_mtbf_s": (HAS_TIME,),
        "faults.crash_restart_after_s": (HAS_TIME, CRASHES),
        "faults.crash_restart_from": (CRASHES, restarts),
        **_each("faults", "churn_fraction loss_fraction partition_cut plan"),
        **_each("faults", "churn_first_cycle churn_last_cycle", with_any("faults.churn_fraction")),
        "faults.newcomer_model": (LEARNS, CHURN),
        **_each("faults", "loss_first_cycle loss_last_cycle", with_any("faults.loss_fraction")),
        **_each("faults", "partition_first_cycle partition_last_cycle", cut),
        **_each("faults", "byzantine_fraction byzantine_nodes"),
        **_each("faults", "byzantine_behaviour byzantine_when", ATTACKERS),
        **_each("faults", "byzantine_first_cycle byzantine_last_cycle", ATTACKERS),
        **_each("faults", [f"byzantine_{name}" for name in OPTIONS_OF_BEHAVIOURS], ATTACKERS),
        "faults.spare_hubs": (HAS_HUBS, with_any(*(f"faults.{name}" for name in spared))),
        "faults.real": (
            OneOf("clock.kind", (REALTIME,)),
            Fact("runs with crashes", _is_planned(Crash.name, *OUTAGES)),
        ),
    }


def _of_plan_entries() -> dict[str, Needs]:
    """An entry refuses the fields that do not apply to it, so only the reference needs these."""
    kind = "faults.plan.kind"
    needs = {
        **_each("faults.plan", "kind cycle"),
        "faults.plan.fraction": (OneOf(kind, (*_WITH_VICTIMS, Loss.name)),),
        **_each("faults.plan", "nodes hubs best_connected spare_hubs", OneOf(kind, _WITH_VICTIMS)),
        "faults.plan.dose": (OneOf("faults.plan.hubs", (ONE, ALL)),),
        **_each("faults.plan", "at_s until_s every_s mtbf_s restart_after_s", HAS_TIME),
        "faults.plan.region": (OneOf("faults.plan.cut", (REGION,)),),
    }
    for field in OPTIONS_OF_BEHAVIOURS:
        users = tuple(name for name, kind in BEHAVIOURS.items() if field in kind.options)
        needs[f"faults.plan.{field}"] = (OneOf("faults.plan.behaviour", users),)
    return needs


def _of_time() -> dict[str, Needs]:
    uniform = OneOf("network.profile", (profiles.UNIFORM,), refuses=True)
    taking_time = tuple(name for name in machines.PROFILES if name != machines.NONE)
    stragglers = OneOf("compute.profile", (machines.STRAGGLERS,), refuses=True)
    markov = OneOf("compute.availability", (machines.MARKOV,), refuses=True)
    unequal = tuple(
        name
        for name, profile in machines.PROFILES.items()
        if profile.spread or name == machines.STRAGGLERS
    )
    return {
        "clock.kind": ALWAYS,
        **_each("clock", "period_s phases", HAS_TIME),
        "clock.patience": (LEARNS, OneOf("compute.profile", unequal)),
        "clock.slack_ms": (OneOf("clock.kind", TIMED, refuses=True),),
        **_each("network", "profile loss gemodel unreachable"),
        "network.server_mbit": (
            Fact("servers that average models", lambda run: run.chosen.has_servers),
            Fact("runs with network.profile", lambda run: run["network.profile"] != profiles.NONE),
        ),
        **_each("network", "latency_ms jitter_ms rate_mbit", uniform),
        "network.model_mb": (LEARNS,),
        "compute.profile": (LEARNS,),
        "compute.sample_ms": (LEARNS, OneOf("compute.profile", taking_time, refuses=True)),
        **_each("compute", "straggler_share straggler_factor", LEARNS, stragglers),
        "compute.availability": ALWAYS,
        **_each("compute", "on_s off_s", markov),
    }


def _of_the_run() -> dict[str, Needs]:
    return {
        **_each("run", "algorithm nodes megabytes until_goal warmup_cycles seed"),
        "run.cycles": (without("run.seconds", "run.megabytes"),),
        "run.give_up_after": (with_any("run.until_goal"),),
        "run.seconds": (HAS_TIME,),
        "evaluation.every": (without("evaluation.every_s"),),
        "evaluation.every_s": (HAS_TIME,),
        "evaluation.nodes": (with_any("evaluation.every", "evaluation.every_s"),),
        **_each("results", "views_every flush_every trackers wire_checks"),
        "results.save_models": ALWAYS,  # Experiment sets it, even if nothing is learnt.
        "results.audit": (LEARNS,),
        "results.journal_mb": (OneOf("clock.kind", (REALTIME,)),),
        "limits.step_timeout_s": ALWAYS,
    }


STATED: dict[str, Needs] = (
    _of_the_run()
    | _of_learning()
    | _of_algorithms()
    | _of_faults()
    | _of_plan_entries()
    | _of_time()
)
"""The conditions that are not derived."""

OPTIONS = tuple(f"{title}.{name}" for title, kind in SECTIONS.items() for name in field_names(kind))
"""All options but the fields of entries of the fault plan."""
