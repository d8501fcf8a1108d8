"""Refuses options of the protocol that do not fit together. All checks raise UsageError.

A run makes the same checks, between those of its other sections. `plain_rate` is the learning rate
if each step is known to be exactly -rate * gradient, and otherwise None.
"""

from healmpi.algorithms.gradient_tracking import GradientTracking
from healmpi.algorithms.heal.settings import BY_MODELS, BY_SAMPLES
from healmpi.config.effects.conditions import ProtocolRun
from healmpi.config.effects.table import NeedsTable
from healmpi.config.protocol.catalogue import ChosenProtocol
from healmpi.config.protocol.needs import PROTOCOL_NEEDS
from healmpi.config.protocol.sections import TIMED
from healmpi.config.resolution.draft import Draft, refuse_changed
from healmpi.learning.privacy.options import NONE
from healmpi.node import SLICES
from healmpi.settings import UsageError


def check_protocol(draft: Draft, chosen: ChosenProtocol) -> None:
    """All checks, for a loop whose optimizer is unknown."""
    if chosen.rule.needs_sgd or chosen.rule.acts_in_steps:
        allowed = "expected a rule that neither needs SGD nor acts inside the steps of your loop"
        raise chosen.choices["rule"].refusal(allowed)
    if chosen.rule.weighs_clients():
        allowed = "expected a rule without its own client_weight: a Peer does not know your loss"
        raise chosen.choices["rule"].refusal(allowed)
    check_learner(chosen, plain_rate=None)
    check_required(ProtocolRun(draft.sections, chosen), PROTOCOL_NEEDS)
    check_asynchronous(draft)
    check_privacy(draft, chosen, plain_rate=None)
    check_lift(draft, chosen)
    check_ticks(draft, chosen)


def check_learner(chosen: ChosenProtocol, plain_rate: float | None) -> None:
    """Refuse a rule that needs steps of another kind."""
    with chosen.choices["rule"].called("check_learner"):
        chosen.rule.check_learner(chosen.rule_settings, plain_rate)


def check_required(run: ProtocolRun, needs: NeedsTable) -> None:
    """Refuse those options without effect that get no mere note."""
    for option, need in needs.required:
        if not need.holds(run):
            title, name = option.split(".")
            unless = f" unless {need.option} is {' or '.join(map(repr, need.values))}"
            refuse_changed(run.sections[title], name, unless)


def check_asynchronous(draft: Draft) -> None:
    """Refuse classes that need lockstep, if the clock is another one."""
    kind = draft.sections["clock"].kind
    for title in ("topology", "rule"):
        if kind in TIMED and not draft.choices[title].chosen.asynchronous:
            allowed = (
                "expected a class with `asynchronous = True` (docs/extending.md) if clock.kind is"
            )
            raise draft.choices[title].refusal(f"{allowed} {kind!r}")


def check_privacy(draft: Draft, chosen: ChosenProtocol, plain_rate: float | None) -> None:
    """Refuse options of `privacy` that contradict each other or the rule."""
    privacy = draft.sections["privacy"]
    privacy.check()
    if privacy.unit == NONE:
        return
    if not chosen.rule.learns:
        raise privacy.refusal("unit", f"expected {NONE!r}, since this run trains no models")
    if chosen.rule.weighs_clients():
        rule = f"{chosen.choices['rule'].label}, which has its own client_weight"
        why = "clients send their exact losses and numbers of samples, which are not private"
        raise privacy.refusal("unit", f"expected {NONE!r} with {rule}; {why}")
    if privacy.epsilon and draft.has_budget and not privacy.trainings:
        raise privacy.refusal(
            "trainings",
            "expected at least 1 with privacy.epsilon and run.seconds or run.megabytes, since the "
            "number of cycles is not given; or set privacy.noise instead",
        )
    unit = f"with privacy.unit = {privacy.unit!r}"
    if getattr(chosen.rule_settings, "weighting", "") == BY_SAMPLES:
        why = "a weight tells the exact number of a node's samples"
        raise UsageError("rule.weighting", BY_SAMPLES, f"expected {BY_MODELS!r} {unit}; {why}")
    revealing = divided_by_steps(chosen, plain_rate)
    if revealing and not draft.sections["learner"].local_steps:
        why = "they tell the number of a node's steps, and with epochs that of its samples"
        allowed = f"expected at least 1 with {revealing} and privacy.unit = {privacy.unit!r}; {why}"
        raise draft.sections["learner"].refusal("local_steps", allowed)


def divided_by_steps(chosen: ChosenProtocol, plain_rate: float | None) -> str:
    """What the rule sends that is an update divided by its number of steps; '' if nothing."""
    if getattr(chosen.rule_settings, "control_variates", False):
        return "control variates"
    if issubclass(chosen.rule, GradientTracking) and plain_rate:
        return "the flows of gradient tracking"
    return ""


def check_lift(draft: Draft, chosen: ChosenProtocol) -> None:
    """Refuse Lift if the hubs are not elected."""
    if chosen.rule.needs == SLICES:
        why = f" with rule.name = {draft.choices['rule'].label!r}, whose hubs a leader names"
        refuse_changed(draft.sections["elevator"], "lift_cycle", why)


def check_ticks(draft: Draft, chosen: ChosenProtocol) -> None:
    """Refuse more ticks than can be counted."""
    run = draft.sections["run"]
    ticks = chosen.overlay_ticks + 1 + chosen.round_ticks
    if (run.cycles + run.warmup_cycles) * ticks >= 2**31:
        allowed = (
            "too many cycles; a run must have fewer than 2^31 ticks, and each cycle takes up to"
        )
        raise run.refusal("cycles", f"{allowed} {ticks}")
