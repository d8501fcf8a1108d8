"""Refuses a single run that would lack the fault or the skew that was asked for.

A suite gets notes instead, since its algorithms share their options.
"""

from healmpi.config.catalogue import PARTITIONS
from healmpi.config.configuration import Config
from healmpi.config.effects.idle_faults import Length, why_idle
from healmpi.config.effects.needs import NEEDS
from healmpi.config.effects.run import Run
from healmpi.config.effects.table import applies_to
from healmpi.faults import plan
from healmpi.faults.kinds import FAULTS
from healmpi.settings import UsageError, field_names

SWITCHES = ("fraction", "nodes", "hubs", "best_connected", "mtbf_s", "cut")
"""The fields whose short options switch a fault on. The others only describe it."""

OF_SKEW = {f"data.{name}" for kind in PARTITIONS.values() for name in field_names(kind.Settings)}


def check_faults(config: Config, length: Length | None = None) -> None:
    """Raise UsageError if an entry of the plan hits nothing. length: None until it is known."""
    run = Run(config.sections, config.chosen)
    for prefix, event in plan.named_events(config.faults):
        if idle := why_idle(event, run, length):
            field = idle.field or next((one for one in SWITCHES if _is_set(event, one)), "kind")
            allowed = f"{plan.wording(event)!r} has no effect on {config.title}: {idle.reason}"
            raise UsageError(*plan.as_given(config.faults, prefix, event, field), allowed)


def _is_set(event: plan.FaultEvent, field: str) -> bool:
    is_own = field in plan.fields_of_kind(event.kind)
    return is_own and getattr(event, field) not in (0, (), plan.ANY)


def check_options(config: Config) -> None:
    """Raise UsageError if an option describes a skew or a fault that is not switched on."""
    run = Run(config.sections, config.chosen)
    for option in sorted(_of_skew(config, run) | _of_absent_faults(config)):
        for need in NEEDS.of(option):
            if not need.holds(run):
                allowed = f"it applies only to {applies_to(need)}; set that too, or leave it out"
                raise UsageError(option, run[option], allowed)


def _of_skew(config: Config, run: Run) -> set[str]:
    """The options of partitions that are set. Without a partition, even their defaults count."""
    if not config.learns:
        return set()
    given = () if "data.partition" in config.given else config.given
    return OF_SKEW & {*NEEDS.unmet(run), *given}


def _of_absent_faults(config: Config) -> set[str]:
    """The given options of faults whose switches the user has not touched.

    So `--set faults.crash_fraction=0` still makes the control run of a file with a crash.
    """
    found = set()
    for kind in FAULTS:
        options = {option for option in config.given if option.startswith(f"faults.{kind}_")}
        if options.isdisjoint(f"faults.{kind}_{field}" for field in SWITCHES):
            found |= options
    return found - {"faults.churn_ids", "faults.churn_rounding"}  # these are for `plan` too
