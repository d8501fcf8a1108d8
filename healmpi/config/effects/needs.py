"""For each option, the conditions that must all be met for it to have an effect.

An option that a data set, rule and so on declares in its `Settings` needs that class; this is
derived. `STATED` has all other options, and further conditions of the declared ones. Those of
topologies, rules and privacy come from protocol/needs.py.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any

from healmpi.config.catalogue import (
    DATASETS,
    LEARNERS,
    MODELS,
    PARTITIONS,
    TASKS,
)
from healmpi.config.effects.conditions import (
    Condition,
    Fact,
    OneOf,
    with_any,
    without,
)
from healmpi.config.effects.run import Run
from healmpi.config.effects.table import ALWAYS, Needs, NeedsTable, declared_in, each
from healmpi.config.identity import decides
from healmpi.config.protocol.needs import (
    HAS_HUBS,
    HAS_TIME,
    LEARNS,
    PROTOCOL_CATALOGUES,
    PROTOCOL_NEEDS,
)
from healmpi.config.sections import LOG, REALTIME, SECTIONS, TIMED
from healmpi.datasets.formats.arrays import InPython
from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.faults import entries_in_seconds, plan
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.behaviours.behaviour import OPTIONS as OPTIONS_OF_BEHAVIOURS
from healmpi.faults.kinds import (
    ALL,
    AUTO,
    BRIDGE,
    FAULTS,
    HALVES,
    ONE,
    OUTAGES,
    REGION,
    TRAIN,
    Byzantine,
    Churn,
    Crash,
    Loss,
    Trace,
)
from healmpi.files.stored_options import PLAN
from healmpi.learning.learners.options import REPLACED_BY_TASK
from healmpi.network import machines, profiles
from healmpi.settings import NOTHING, field_names

_OF_LEARNING: dict[str, Mapping[str, Any]] = {
    "data.dataset": DATASETS,
    "data.partition": PARTITIONS,
    "task.name": TASKS,
    "model.name": MODELS,
    "learner.kind": LEARNERS,
}
_OF_FAULTS: dict[str, Mapping[str, Any]] = {"faults.plan.kind": FAULTS}

CATALOGUES = _OF_LEARNING | PROTOCOL_CATALOGUES | _OF_FAULTS
"""Options that choose a class, and these classes by name. Each declares options of its own."""


def needs_of(option: str) -> Needs:
    """The conditions of 'section.field', the most general one first."""
    return NEEDS.of(option)


@functools.cache
def declared() -> dict[str, Needs]:
    """The options that classes declare, and the condition that one of these classes is chosen."""
    return {**PROTOCOL_NEEDS.declared, **declared_in(_OF_LEARNING | _OF_FAULTS, _chosen)}


def _chosen(chooser: str, names: tuple[str, ...]) -> Condition:
    """The condition that `chooser` names one of these classes."""
    is_about_files = chooser == "data.dataset" and Synthetic.name not in names
    return OneOf(chooser, names, refuses=is_about_files)


def _has_optimizer_state(run: Run) -> bool:
    is_plain = run["learner.optimizer"] == "sgd" and not run["learner.momentum"]
    return run.chosen.task.has_optimizer or not is_plain


def _may_use_channels_last(run: Run) -> bool:
    is_serial = run["learner.kind"] != "vmap" and run["privacy.unit"] != "sample"
    return is_serial and run["learner.device"] == "cpu" and run.chosen.model.may_convolve


def _has_crashes(run: Run) -> bool:
    return bool(Crash.short(run.sections["faults"]))


def _has_newcomers(run: Run) -> bool:
    return CHURN.holds(run) or run.chosen.restarts_ask


def _has_failures(run: Run) -> bool:
    kinds = {event.kind for event in plan.events_of(run.sections["faults"])}
    has_absences = run["compute.availability"] != machines.ALWAYS
    return has_absences or not kinds <= {Loss.name, Byzantine.name}


def _reads_tables(run: Run) -> bool:
    return run["compute.availability"] not in machines.ABSENCES or _is_planned(Trace.name)(run)


def _rounds_churn(run: Run) -> bool:
    """Whether churn repeats with a share that may be no whole number of the live nodes."""
    events = plan.events_of(run.sections["faults"])
    of_nodes = [one for one in events if FAULTS[one.kind].hits_nodes or one.kind in OUTAGES]
    loses_nodes = run["compute.availability"] != machines.ALWAYS or run["clock.kind"] == REALTIME
    for event in of_nodes:
        is_whole = round(event.fraction * run["run.nodes"], 9).is_integer()
        is_steady = is_whole and len(of_nodes) == 1 and not loses_nodes
        repeats = event.fraction and event.last_cycle > event.cycle
        if event.kind == Churn.name and (
            entries_in_seconds.is_timed(event) or (repeats and not is_steady)
        ):
            return True
    return False


def _has_cycles_of_faults(run: Run) -> bool:
    return any(map(entries_in_seconds.counts_cycles, plan.short_entries(run.sections["faults"])))


def _may_lack_test_part(run: Run) -> bool:
    """What files contain shows only when they are read."""
    data = run.chosen.data
    # A factory is not called for this: its class has a property in place of the parts.
    is_given_in_python = isinstance(data, InPython) and getattr(type(data).parts, "test", None)
    return not (run["data.test_file"] or is_given_in_python)


def _is_planned(*kinds: str) -> Callable[[Run], bool]:
    return lambda run: any(event.kind in kinds for event in plan.events_of(run.sections["faults"]))


SHIPPED_OPTIMIZER = Fact(
    "tasks without an optimizer of their own", lambda run: not run.chosen.task.has_optimizer
)
CHANNELS_LAST = Fact(
    "'cnn', 'resnet20' and custom models on a CPU, without 'vmap' or DP-SGD", _may_use_channels_last
)
CHURN = Fact("runs with churn", _is_planned(Churn.name))
CRASHES = Fact(
    "runs with faults.crash_fraction, crash_nodes, crash_hubs, crash_best_connected or crash_mtbf_s",
    _has_crashes,
)
FAILURES = Fact("runs with crashes, churn, partitions or absent nodes", _has_failures)
ATTACKERS = with_any("faults.byzantine_fraction", "faults.byzantine_nodes")
PARTITIONER = Fact(
    "runs with a partitioner",
    lambda run: bool(run["data.partitioner"] or run["data.factory"]),  # given in Python
)

_WITH_VICTIMS = tuple(name for name, kind in FAULTS.items() if kind.hits_nodes)

OF_SECTION: dict[str, Needs] = {
    **PROTOCOL_NEEDS.of_section,
    **dict.fromkeys(("data", "partition", "task", "model", "learner"), (LEARNS,)),
    **dict.fromkeys(("network", "compute"), (HAS_TIME,)),
    "evaluation": (LEARNS,),
}
"""What all options of a section need."""


def _of_learning() -> dict[str, Needs]:
    return {
        **each("data", "dataset factory partition local validation_fraction test_samples"),
        **each("data", "split_seed scaling augment"),
        "data.options": (with_any("data.factory"),),
        "data.test_fraction": (Fact("data without a test part of their own", _may_lack_test_part),),
        **each("data", "partitioner_options partitioner_shuffle", PARTITIONER),
        "partition.factory": ALWAYS,
        "partition.options": (with_any("partition.factory"),),
        **each("task", "name factory score goals"),
        "task.options": (with_any("task.factory"),),
        **each("model", "name factory initial start local"),
        "model.options": (with_any("model.factory"),),
        "learner.kind": ALWAYS,
        **each("learner", REPLACED_BY_TASK, SHIPPED_OPTIMIZER),
        "learner.momentum": (SHIPPED_OPTIMIZER, OneOf("learner.optimizer", ("sgd",))),
        "learner.final_share": (OneOf("learner.schedule", ("cosine", "linear")),),
        "learner.local_epochs": (without("learner.local_steps"),),
        "learner.optimizer_state": (Fact("optimizers other than plain SGD", _has_optimizer_state),),
        "learner.memory_format": (CHANNELS_LAST,),
    }


def _of_the_ledger() -> dict[str, Needs]:
    return {
        "ledger.kind": ALWAYS,
        **each(
            "ledger", "check_rate unanswered_limit keys", OneOf("ledger.kind", (LOG,), refuses=True)
        ),
    }


def _of_faults() -> dict[str, Needs]:
    spared = "crash_fraction", "crash_nodes", "crash_mtbf_s", "churn_fraction"
    restarts = with_any("faults.crash_restart_after", "faults.crash_restart_after_s")
    cut = OneOf("faults.partition_cut", (HALVES, BRIDGE))
    return {
        **each("faults", "crash_fraction crash_nodes crash_hubs crash_best_connected"),
        **each("faults", "crash_cycle crash_point crash_restart_after", CRASHES),
        "faults.crash_dose": (OneOf("faults.crash_hubs", (ONE, ALL)),),
        "faults.crash_mtbf_s": (HAS_TIME,),
        "faults.crash_restart_after_s": (HAS_TIME, CRASHES),
        "faults.crash_restart_from": (CRASHES, restarts),
        **each("faults", "churn_fraction loss_fraction partition_cut plan"),
        **each("faults", "churn_first_cycle churn_last_cycle", with_any("faults.churn_fraction")),
        "rule.newcomers_ask": (Fact("runs with churn, or restarts from 'ask'", _has_newcomers),),
        "rule.failures_abort": (HAS_TIME, FAILURES),
        "faults.churn_ids": (CHURN,),
        "faults.churn_rounding": (Fact("churn that may need rounding", _rounds_churn),),
        "faults.cycle_s": (HAS_TIME, Fact("short options with cycles", _has_cycles_of_faults)),
        "faults.newcomer_model": (LEARNS, CHURN, OneOf("faults.newcomer_start", (AUTO, TRAIN))),
        "faults.newcomer_start": (LEARNS, CHURN),
        **each("faults", "loss_first_cycle loss_last_cycle", with_any("faults.loss_fraction")),
        **each("faults", "partition_first_cycle partition_last_cycle", cut),
        **each("faults", "byzantine_fraction byzantine_nodes"),
        **each("faults", "byzantine_behaviour byzantine_when", ATTACKERS),
        **each("faults", "byzantine_first_cycle byzantine_last_cycle", ATTACKERS),
        **each("faults", [f"byzantine_{name}" for name in OPTIONS_OF_BEHAVIOURS], ATTACKERS),
        "faults.spare_hubs": (HAS_HUBS, with_any(*(f"faults.{name}" for name in spared))),
        "faults.tables": (Fact("runs with a trace or a table of absences", _reads_tables),),
        "faults.real": (
            OneOf("clock.kind", (REALTIME,)),
            Fact("runs with crashes", _is_planned(Crash.name, *OUTAGES)),
        ),
    }


def _of_plan_entries() -> dict[str, Needs]:
    """An entry refuses the fields that do not apply to it, so only the reference needs these."""
    kind = "faults.plan.kind"
    needs = {
        **each("faults.plan", "kind cycle"),
        "faults.plan.fraction": (OneOf(kind, (*_WITH_VICTIMS, Loss.name)),),
        **each("faults.plan", "nodes hubs best_connected spare_hubs", OneOf(kind, _WITH_VICTIMS)),
        "faults.plan.dose": (OneOf("faults.plan.hubs", (ONE, ALL)),),
        **each("faults.plan", "at_s until_s every_s mtbf_s restart_after_s", HAS_TIME),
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
        **each("clock", "period_s phases", HAS_TIME),
        "clock.patience": (LEARNS, OneOf("compute.profile", unequal)),
        "clock.slack_ms": (OneOf("clock.kind", TIMED, refuses=True),),
        **each("network", "profile loss gemodel unreachable"),
        "network.server_mbit": (
            Fact("servers that average models", lambda run: run.chosen.has_servers),
            Fact("runs with network.profile", lambda run: run["network.profile"] != profiles.NONE),
        ),
        **each("network", "latency_ms jitter_ms rate_mbit", uniform),
        "network.model_mb": (LEARNS,),
        "compute.profile": (LEARNS,),
        "compute.sample_ms": (LEARNS, OneOf("compute.profile", taking_time, refuses=True)),
        **each("compute", "straggler_share straggler_factor", LEARNS, stragglers),
        "compute.availability": ALWAYS,
        **each("compute", "on_s off_s", markov),
    }


def _of_the_run() -> dict[str, Needs]:
    return {
        **each("run", "algorithm nodes megabytes overlay_rests until_goal warmup_cycles seed"),
        "run.cycles": (without("run.seconds", "run.megabytes"),),
        "run.edited_files": ALWAYS,
        "run.placement": (LEARNS, without("faults.real", "data.local")),
        "run.give_up_after": (with_any("run.until_goal"),),
        "run.seconds": (HAS_TIME,),
        "evaluation.every": (without("evaluation.every_s"),),
        "evaluation.every_s": (HAS_TIME,),
        "evaluation.nodes": (with_any("evaluation.every", "evaluation.every_s"),),
        **each("results", "views_every flush_every trackers wire_checks"),
        "results.save_models": ALWAYS,  # Experiment sets it, even if nothing is learnt.
        **each("results", "audit headline", LEARNS),
        "results.journal_mb": (OneOf("clock.kind", (REALTIME,)),),
        "limits.step_timeout_s": ALWAYS,
        "limits.check_memory": ALWAYS,
    }


STATED: dict[str, Needs] = (
    _of_the_run()
    | _of_learning()
    | dict(PROTOCOL_NEEDS.stated)
    | _of_the_ledger()
    | _of_faults()
    | _of_plan_entries()
    | _of_time()
)
"""The conditions that are not derived."""

NEEDS = NeedsTable(SECTIONS, OF_SECTION, declared(), STATED)

OPTIONS = NEEDS.options
"""All options but the fields of entries of the fault plan."""


def unused_in(run: Run) -> frozenset[str]:
    """The options that change nothing in the results of a run, named as in `by_name`."""
    # Its condition is about its own value, so another value can have an effect.
    undecided = "elevator.lift_cycle"
    unused = {
        option
        for option in OPTIONS
        if decides(option) == NOTHING or not all(need.holds(run) for need in NEEDS.of(option))
    }
    for index, event in enumerate(run[PLAN]):
        others = set(field_names(plan.FaultEvent)) - plan.fields_of_kind(event.kind)
        unused |= {f"{PLAN}[{index}].{name}" for name in others}
    return frozenset(unused - {undecided})
