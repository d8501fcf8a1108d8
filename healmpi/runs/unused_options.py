"""Refuses options that a custom rule never uses, since its results would carry their names.

What a rule uses shows in a rehearsal with a small stand-in for the model. It ends as soon as the
rule has used all options in question, which is usually in the first round.
"""

from collections.abc import Iterator
from dataclasses import fields, replace
from types import SimpleNamespace
from typing import Any

from healmpi.algorithms.participation import OPTION as PARTICIPATION
from healmpi.algorithms.participation import Draw
from healmpi.clocks.simulated.rehearsal import MOST_ROUNDS, Rehearsal, silenced
from healmpi.config.catalogue import ALGORITHMS, RULES
from healmpi.config.configuration import Config
from healmpi.config.connectivity import check_connected
from healmpi.config.effects import refusals
from healmpi.config.sections import LOCKSTEP
from healmpi.job.process import note
from healmpi.node import Action, EnterGroup, GroupAveraged, Node, Setup, pace
from healmpi.plugins import global_generators
from healmpi.settings import UsageError, field_names

GROUP = "EnterGroup"

AVERAGING = {"__call__", "sift", "average", "around", "serial", "among_hubs", "at_clients", GROUP}

NEEDED = {
    "average": ("self.average", AVERAGING),
    "hub_average": ("self.average.among_hubs or EnterGroup", {"among_hubs", GROUP}),
    "client_average": ("self.average.at_clients", {"at_clients"}),
    PARTICIPATION: ("self.takes_part", {"takes_part", "share", PARTICIPATION}),
}
"""For each option: what a rule must use, in words, and the names that show such a use."""

LONGEST = 10_000
"""The most rounds that are rehearsed."""

SAMPLES = 10_000
"""The samples of each node: many, so that a rule which counts steps soon has enough."""

LEARNER: Any = SimpleNamespace(size=256, whole_size=256, buffers=0, places=None)
"""The stand-in. A rule that looks for parameters by their names fails, and so is not refused."""


def check_all(config: Config) -> None:
    """Like `check_general`, and refuse the options of shipped rules, idle faults and skews too.

    A suite does not do this, since it may set them for all of its algorithms.
    """
    refusals.check_options(config)
    refusals.check_faults(config)
    check_general(config)
    choice, section = config.chosen.choices["rule"], config.rule
    if not choice.own or choice.inherited:  # these get notes, as the shipped rules do
        return
    shipped = {name for rule in RULES.values() for name in field_names(rule.Settings)}
    shipped.remove("codec")  # some declare it, but it packs the messages of any rule
    # The user has not set the options of an algorithm.
    for algorithm in ALGORITHMS.values():
        options = algorithm.options_if(config.clock.kind != LOCKSTEP).get("rule", {})
        if all(getattr(section, name) == value for name, value in options.items()):
            shipped -= options.keys()
    for item in fields(section):
        if item.name in shipped and getattr(section, item.name) != item.default:
            why = f"it has no effect on {choice.label}, whose options belong in rule.options"
            raise section.refusal(item.name, f"expected {item.default!r}, since {why}")


def check_general(config: Config) -> None:
    """Raise UsageError for a graph in pieces, or general options that a custom rule never uses.

    These are an average and `participation`.
    """
    check_connected(config)
    chosen, section = config.chosen, config.rule
    choice = chosen.choices["rule"]
    if not choice.own:
        return
    defaults = type(section)()
    values = {name: getattr(section, name) for name in NEEDED}
    values[PARTICIPATION] = chosen.participation
    asked = [name for name, value in values.items() if value != getattr(defaults, name)]
    if chosen.rule.most_averaged.__module__.partition(".")[0] != "healmpi":
        # The rule declares its averages, and resolving has checked them.
        asked = [name for name in asked if name == PARTICIPATION]
    if not asked:
        return
    unused, is_sure = _rehearsed(config, asked)
    for name in unused:
        option = choice.names[name] if name == PARTICIPATION else f"rule.{name}"
        what = NEEDED[name][0]
        if is_sure:
            why = f"it has no effect, since {choice.label} never uses {what} in a trial"
            rare = (
                "" if name == PARTICIPATION else ", unless its `most_averaged` declares a rare use"
            )
            allowed = f"{why}; expected {getattr(defaults, name)!r}{rare}"
            raise UsageError(option, values[name], allowed)
        note(f"{option} may have no effect: {choice.label} has not used {what} in a trial")


def _rehearsed(config: Config, options: list[str]) -> tuple[list[str], bool]:
    """The options that the rule does not use in a rehearsal, and whether it could play that."""
    used: set[str] = set()
    rounds = min(max(config.run.cycles, MOST_ROUNDS), LONGEST)
    try:
        with silenced(), global_generators.isolated():
            for _ in _Trial(config, used).actions(rounds):
                options = [name for name in options if used.isdisjoint(NEEDED[name][1])]
                if not options:
                    break
    except Exception:
        # A rule need not cope with the stand-in. If it is faulty, the run itself says so.
        is_sure = False
    else:
        is_sure = True
    return [name for name in options if used.isdisjoint(NEEDED[name][1])], is_sure


class _Watched:
    """Stands for an object, and adds the name of each attribute that is read to a set."""

    def __init__(self, inner: Any, used: set[str]):
        self._inner, self._used = inner, used

    def __getattr__(self, name: str) -> Any:
        self._used.add(name)
        return getattr(self._inner, name)

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        self._used.add("__call__")
        return self._inner(*arguments, **keywords)


class _Trial(Rehearsal):
    """A rehearsal that adds the names of what the rules use to a set."""

    def __init__(self, config: Config, used: set[str]):
        run, chosen = config.run, config.chosen
        draw = Draw(run.seed, run.nodes, chosen.participation) if chosen.participation < 1 else None
        is_lockstep = config.clock.kind == LOCKSTEP

        class Watching(chosen.rule):  # type: ignore[name-defined]
            def __init__(self, setup: Setup):
                given = {"average": setup.average, "settings": setup.settings, "draw": draw}
                watched: Any = {name: one and _Watched(one, used) for name, one in given.items()}
                own_pace = pace.LOCKSTEP if is_lockstep else setup.pace
                super().__init__(setup._replace(pace=own_pace, **watched))

        watching = Config(config.sections, replace(chosen, rule=Watching))
        super().__init__(watching, LEARNER, [SAMPLES] * run.nodes)
        self._used = used
        for node in self._nodes if is_lockstep else ():
            node.set_pace(pace.LOCKSTEP)

    def actions(self, rounds: int) -> Iterator[Action]:
        """Play the rounds, and yield the actions of all nodes."""
        for cycle in range(1, rounds + 1):
            yield from self._cycle(cycle)

    def _handle(self, node: Node, event: Any) -> Iterator[Action]:
        """A hub group returns each member's own vector at once."""
        for action in super()._handle(node, event):
            yield action
            if type(action) is EnterGroup:
                self._used.add(GROUP)
                averaged = GroupAveraged(event.tick, action.epoch, action.vector, 1)
                yield from self._handle(node, averaged)
