"""Conditions under which an option has an effect: each can be tested on a run, and worded.

If custom code or the samples decide, a condition counts as met, so that a note is never wrong.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from healmpi.config.protocol.catalogue import INHERITABLE, ChosenProtocol, ancestors_of
from healmpi.node import HUBS, SLICES
from healmpi.overlay.static import Star


@dataclass(frozen=True, slots=True)
class ProtocolRun:
    """A resolved protocol: its sections by title, and what they name."""

    sections: Mapping[str, Any]
    chosen: ChosenProtocol

    def __getitem__(self, option: str) -> Any:
        """The value of 'section.field'."""
        title, name = option.split(".")
        return getattr(self.sections[title], name)

    def values_of(self, option: str) -> tuple[Any, ...]:
        """The value of 'section.field', and what else it counts as.

        A custom topology or rule also counts as the shipped ones whose options it has inherited.
        """
        title, name = option.split(".")
        if name == "name" and title in INHERITABLE and self.chosen.choices[title].inherited:
            return self[option], *ancestors_of(title, type(self.chosen.choices[title].settings))
        return (self[option],)

    @property
    def has_hubs(self) -> bool:
        """Whether a node can be a hub or server. In a custom topology, any may call itself one."""
        is_custom = self.chosen.choices["topology"].own
        return is_custom or not self.chosen.topology.serves.isdisjoint((HUBS, SLICES))

    @property
    def has_several_hubs(self) -> bool:
        """Whether there can be several at a time. A standby may take over from a live server."""
        return self.has_hubs and self["topology.name"] != Star.name


@dataclass(frozen=True, slots=True)
class OneOf:
    """Another option has one of these values.

    - refuses: whether a run is refused, instead of getting a note, if this is not met
    """

    option: str
    values: tuple[str, ...]
    refuses: bool = False

    def holds(self, run: ProtocolRun) -> bool:
        return any(value in self.values for value in run.values_of(self.option))

    @property
    def text(self) -> str:
        return f"{self.option} = {listed([repr(value) for value in self.values], 'or')}"


@dataclass(frozen=True, slots=True)
class Fact:
    """Any other condition.

    - text: a noun phrase that continues "it applies only to"
    - holds: takes a ProtocolRun, or a Run if the condition is about more than the protocol
    """

    text: str
    holds: Callable[[Any], bool]


Condition = OneOf | Fact


def with_any(*options: str) -> Fact:
    """At least one of these options is neither 0, empty nor false."""
    text = f"runs with {listed(list(options), 'or')}"
    return Fact(text, lambda run: any(run[option] for option in options))


def without(*options: str) -> Fact:
    """All of these options are 0, empty or false."""
    text = f"runs without {listed(list(options), 'or')}"
    return Fact(text, lambda run: not any(run[option] for option in options))


def listed(words: list[str], conjunction: str) -> str:
    """Words as in 'a, b or c'."""
    if len(words) == 1:
        return words[0]
    return f"{', '.join(words[:-1])} {conjunction} {words[-1]}"
