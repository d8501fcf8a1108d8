"""Refuses options that do not fit together, after each section has been resolved."""

import dataclasses
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

from healmpi.algorithms.codecs.codec import NONE
from healmpi.algorithms.heal.rule import Heal
from healmpi.config.catalogue import ALGORITHMS, Choice, Chosen, NamedFile
from healmpi.config.effects.needs import NEEDS
from healmpi.config.effects.run import Run
from healmpi.config.protocol.checks import (
    check_asynchronous,
    check_lift,
    check_required,
    check_ticks,
)
from healmpi.config.resolution import privacy
from healmpi.config.resolution.averages import AVERAGED
from healmpi.config.resolution.draft import Draft, refuse_changed
from healmpi.config.sections import (
    LOCKSTEP,
    MOST_CYCLES,
    NO_LEDGER,
    REALTIME,
    SECTIONS,
    TIMED,
)
from healmpi.faults import outages, plan, restarts
from healmpi.faults.behaviours import kinds_of
from healmpi.faults.behaviours.hubs import Withhold
from healmpi.faults.behaviours.models import LabelFlip
from healmpi.faults.kinds import Byzantine
from healmpi.network import profiles
from healmpi.network.machines import ABSENCES
from healmpi.overlay.elevator import Elevator
from healmpi.plugins.finding import path_of
from healmpi.settings import NoSettings, field_names, table_of, title_of


def check_combination(draft: Draft, nodes: int, chosen: Chosen) -> None:
    """Raise UsageError for the first options that do not fit together.

    The files of traces, network and machines are added to the choices.
    """
    run, evaluation = draft.sections["run"], draft.sections["evaluation"]
    _check_clock(draft, chosen)
    privacy.check_options(draft, chosen)
    if draft.has_budget:
        _check_budget(draft)
    if run.until_goal:
        _check_until_goal(draft, chosen)
    if run.overlay_rests:
        _check_resting_overlay(draft, chosen)
    if chosen.has_ledger:
        _check_ledger(draft, chosen)
    check_lift(draft, chosen)
    regions = _check_network(draft)
    most, rule = (plan.ANY_NUMBER, None) if chosen.topology.spared else (nodes, chosen.rule)
    cycles = MOST_CYCLES if draft.has_budget else run.cycles
    plan.check(draft.sections["faults"], most, rule, cycles, regions)
    plan.check_needs(draft.sections["faults"], _in_effect(draft))
    if chosen.rule.packs_itself:
        _check_attacks_on_packed(draft)
    if traces := outages.sources(draft.sections["faults"].plan, path_of):
        draft.choices["trace"] = Choice("faults.plan", "file", None, NoSettings(), True, traces)
    check_ticks(draft, chosen)
    if evaluation.nodes > nodes:
        raise evaluation.refusal(
            "nodes", f"expected at most run.nodes ({nodes}), or 0 for all nodes"
        )


def _check_resting_overlay(draft: Draft, chosen: Chosen) -> None:
    """Raise UsageError unless the run has hubs that can emerge before the overlay rests."""
    run = draft.sections["run"]
    is_lockstep = draft.sections["clock"].kind == LOCKSTEP
    if not (is_lockstep and chosen.rule.learns and isinstance(chosen.topology, Elevator)):
        runs = f"the run trains models on Elevator and clock.kind is {LOCKSTEP!r}"
        raise run.refusal("overlay_rests", f"expected false unless {runs}")
    if not run.warmup_cycles:
        why = "hubs emerge only while the overlay makes its steps"
        raise run.refusal("overlay_rests", f"expected false if run.warmup_cycles is 0; {why}")


def _in_effect(draft: Draft) -> dict[str, Any]:
    """The sections, with the values of the options of custom classes that have the same names."""
    found = {title: SimpleNamespace(**table_of(one)) for title, one in draft.sections.items()}
    for settings in (draft.choices[what].settings for what in ("topology", "rule")):
        for item in dataclasses.fields(settings):
            section = found.get(title_of(type(settings), item))
            if hasattr(section, item.name):
                setattr(section, item.name, getattr(settings, item.name))
    return found


def _unless_timed() -> str:
    """The end of a sentence that refuses an option in lockstep."""
    kinds = [repr(kind) for kind in TIMED]
    return f" unless clock.kind is {' or '.join(kinds)}; lockstep does not simulate time"


def _check_clock(draft: Draft, chosen: Chosen) -> None:
    """Raise UsageError for options without effect, or classes that need another clock."""
    kind = draft.sections["clock"].kind
    no_time = _unless_timed()
    if kind == LOCKSTEP:
        for title in ("clock", "network", "compute"):
            for name in field_names(SECTIONS[title]):
                if name != "kind":
                    refuse_changed(draft.sections[title], name, no_time)
    check_required(Run(draft.sections, chosen), NEEDS)
    faults = draft.sections["faults"]
    if faults.real and kind != REALTIME:
        why = "with other clocks all ranks wait for each other"
        raise faults.refusal("real", f"expected false unless clock.kind is {REALTIME!r}; {why}")
    if faults.real and restarts.are_planned(plan.events_of(faults)):
        why = "the plan cannot start a killed rank again"
        raise faults.refusal("real", f"expected false if crashed nodes restart; {why}")
    if kind == LOCKSTEP:
        plan.check_without_time(faults, no_time)
    if draft.sections["evaluation"].every_s and kind == LOCKSTEP:
        raise draft.sections["evaluation"].refusal("every_s", f"expected 0{no_time}")
    if draft.sections["results"].headline and not (kind == LOCKSTEP and chosen.rule.learns):
        allowed = f"expected false unless the run trains models and clock.kind is {LOCKSTEP!r}"
        raise draft.sections["results"].refusal("headline", allowed)
    check_asynchronous(draft)


def _check_budget(draft: Draft) -> None:
    """Raise UsageError if seconds or bytes cannot end the run."""
    run, learner, compute = (draft.sections[title] for title in ("run", "learner", "compute"))
    kind = draft.sections["clock"].kind
    if run.seconds and kind == LOCKSTEP:
        raise run.refusal("seconds", f"expected 0{_unless_timed()}")
    if run.megabytes and kind == REALTIME:
        why = "ranks do not meet after a cycle to add up their bytes"
        raise run.refusal("megabytes", f"expected 0 if clock.kind is {REALTIME!r}: {why}")
    if not run.seconds and compute.availability == "markov":
        why = "absences are drawn in advance, up to the end of the run"
        allowed = f"expected more than 0 with run.megabytes and 'markov' availability: {why}"
        raise run.refusal("seconds", allowed)
    why = " with run.seconds or run.megabytes, since the number of cycles is not given"
    refuse_changed(learner, "schedule", why)
    if 0 < learner.warmup < 1:
        raise learner.refusal("warmup", f"expected 0 or a number of steps{why}")


def _check_until_goal(draft: Draft, chosen: Chosen) -> None:
    """Raise UsageError if the run cannot tell when it has reached its goal."""
    evaluation = draft.sections["evaluation"]
    events = plan.events_of(draft.sections["faults"])
    if draft.sections["clock"].kind == REALTIME:
        why = f"if clock.kind is {REALTIME!r}: scores are known only after the run"
    elif not chosen.rule.learns:
        why = "in a run that trains no models"
    elif not draft.sections["task"].goals:
        why = "unless task.goals has a goal, such as [0.9]"
    elif not (evaluation.every or evaluation.every_s):
        why = "unless evaluation.every or evaluation.every_s is more than 0"
    elif any(event.kind == Byzantine.name for event in events):
        why = "with Byzantine nodes: their scores count in the results, but not in reports"
    else:
        return
    raise draft.sections["run"].refusal("until_goal", f"expected false {why}")


def _check_ledger(draft: Draft, chosen: Chosen) -> None:
    """Raise UsageError if the run has no hubs to check, or nobody can recompute their work."""
    ledger, rule = draft.sections["ledger"], draft.sections["rule"]
    if chosen.rule is not Heal:
        names = ", ".join(name for name, one in ALGORITHMS.items() if one.rule == Heal.name)
        why = f"the ledger is for hubs and servers that average in rounds, as in {names}"
        if issubclass(chosen.rule, Heal):
            why = "nodes check the round of the shipped rule, which a subclass may have changed"
        label = draft.choices["rule"].label
        raise ledger.refusal("kind", f"expected {NO_LEDGER!r} with rule.name = {label!r}; {why}")
    if restarts.are_planned(plan.events_of(draft.sections["faults"])):
        why = "a restart loses the round whose records the node would have to prove"
        raise ledger.refusal("kind", f"expected {NO_LEDGER!r} if crashed nodes restart; {why}")
    if rule.codec != NONE:
        why = "a packed model is not the average that its hub has signed"
        raise rule.refusal("codec", f"expected {NONE!r} with ledger.kind = {ledger.kind!r}; {why}")
    if rule.outer != NONE:
        why = "a hub's step depends on its momentum, so other nodes cannot recompute it"
        refuse_changed(ledger, "check_rate", f" with rule.outer = {rule.outer!r}; {why}")
    for place in AVERAGED[:2]:
        if place in draft.choices and draft.choices[place].own:
            why = "proofs are verified without custom code"
            refuse_changed(ledger, "check_rate", f" with a custom rule.{place}; {why}")


def _check_attacks_on_packed(draft: Draft) -> None:
    """Raise UsageError if an attack would take the bits of a rule's packed vectors for values."""
    rule = draft.sections["rule"]
    if rule.codec == NONE:
        return
    for event in plan.events_of(draft.sections["faults"]):
        if event.kind == Byzantine.name and {*kinds_of(event.behaviour)} - {LabelFlip, Withhold}:
            label = draft.choices["rule"].label
            allowed = f"expected {NONE!r} with the behaviour {event.behaviour!r}"
            why = f"rule.name = {label!r} packs its changes before an attack can alter them"
            others = f"{LabelFlip.name!r} and {Withhold.name!r} work with a codec"
            raise rule.refusal("codec", f"{allowed}, because {why}; only {others}")


def _check_network(draft: Draft) -> Sequence[str]:
    """Check the files of network and machines. Returns the regions of the network."""
    profile = draft.sections["network"].profile
    availability = draft.sections["compute"].availability
    found = profiles.chosen(draft.sections["network"], path_of(profile))
    for name, option, text, known in (
        ("network", "network.profile", profile, profiles.NAMES),
        ("absences", "compute.availability", availability, ABSENCES),
    ):
        if text not in known and path_of(text).is_file():
            # The contents of this file affect the results, like those of a custom class.
            source = NamedFile(path_of(text))
            draft.choices[name] = Choice(option, text, None, NoSettings(), True, source)
    return () if found is None else found.regions
