"""A configuration while it is resolved, and how it finds the classes that its options name."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

from healmpi.config.protocol.catalogue import (
    AUTO,
    CUSTOM,
    Choice,
    inherited_by,
    own,
    settings_class,
)
from healmpi.config.resolution import inheritance
from healmpi.settings import (
    Section,
    UsageError,
    fields_of,
    pick,
    put_back,
    title_of,
)

if TYPE_CHECKING:
    from healmpi.datasets.local_files import LocalFiles


class Draft:
    """A configuration that is being resolved. The given sections are not changed.

    - given: the sections by title; inherited options are moved to their usual sections
    - sections: the same, with the values that have been filled in so far
    - local: with `data.local`, the files of all ranks
    - set_by_user: the names of the options that the user has set
    - choices: what the options name, as far as it is known
    """

    def __init__(
        self,
        sections: Mapping[str, Any],
        local: LocalFiles | None = None,
        set_by_user: Collection[str] = (),
    ):
        self.given = sections
        self.sections = dict(sections)
        self.local = local
        self.set_by_user = frozenset(set_by_user)
        self.choices: dict[str, Choice] = {}

    @property
    def has_budget(self) -> bool:
        """Whether seconds or bytes end the run, instead of `run.cycles`."""
        return bool(self.sections["run"].seconds or self.sections["run"].megabytes)

    def set(self, title: str, **values: Any) -> None:
        """Replace values in a section."""
        self.sections[title] = dataclasses.replace(self.sections[title], **values)

    def settle(self, title: str, choice: Choice, settings: Any, named_by: str = "name") -> None:
        """Store a choice and write its resolved options back to the sections."""
        if type(settings) is not type(choice.settings):
            found = type(settings).__name__
            raise choice.refusal(f"resolve() must return the class's Settings, not {found}")
        self.choices[title] = dataclasses.replace(choice, settings=settings)
        if choice.own:
            self.sections = inheritance.with_settings(self.sections, title, self.choices[title])
        else:
            put_back(settings, self.sections)
        self.set(title, **{named_by: CUSTOM if choice.own else choice.label})

    def choose(
        self,
        title: str,
        catalogue: Mapping[str, Any],
        base: type | None,
        name: str,
        named_by: str = "name",
    ) -> Choice:
        """The class that a section names: custom, or the shipped one called `name`.

        - named_by: the option that names shipped classes
        """
        section, option = self.sections[title], f"{title}.{named_by}"
        if not section.factory:
            return self.shipped(title, catalogue, name, option)
        if getattr(section, named_by) not in (AUTO, CUSTOM):
            raise section.refusal(
                "factory", f"leave it empty, or set {option} to 'auto' or 'custom'"
            )
        return self.custom(title, base)

    def custom(self, title: str, base: type | None) -> Choice:
        """The class that the `factory` of a section names."""
        section, option = self.sections[title], f"{title}.factory"
        kind = settings_class(option, section.factory, base)
        inherited = inherited_by(title, kind)
        further = [item for item in dataclasses.fields(kind) if item.name not in inherited]

        values = inheritance.values_set(self.sections, inherited, self.set_by_user)
        values |= self._take_from_algorithm(kind, further)
        values |= section.options
        elsewhere = {
            name: usual for name, usual in inherited.items() if name not in section.options
        }
        choice = own(option, section.factory, base, values, f"{title}.options", elsewhere)
        choice = dataclasses.replace(choice, inherited=inherited)

        self._check_place(title, choice, further)
        if moved := inherited.keys() & section.options.keys():
            inheritance.check_one_value(self.sections, title, choice, self.set_by_user)
            written = self.given[title].options
            self.given = inheritance.with_values(self.given, title, inherited, written)
            self.set_by_user |= {inherited[name] for name in moved}
        return choice

    def shipped(self, title: str, catalogue: Mapping[str, Any], name: str, option: str) -> Choice:
        """The shipped class that `option` names, for a section without a `factory`."""
        section = self.sections[title]
        if name == CUSTOM:
            raise section.refusal("factory", f"expected 'module:Name' when {option} is 'custom'")
        if section.options:
            allowed = f"these options are for a custom class; remove them, or set {title}.factory"
            raise section.refusal("options", allowed)
        return self.named(option, name, {}, catalogue)

    def named(
        self,
        option: str,
        name: str,
        table: dict[str, Any],
        catalogue: Mapping[str, Any],
        base: type | None = None,
    ) -> Choice:
        """The shipped class with this name, or the custom one with the name "module:Class".

        - option: the option that names it
        - table: the value of the option with the options of custom classes
        """
        if ":" in name:
            return own(option, name, base, table, f"{option}_options")
        if name not in catalogue:
            allowed = f"expected one of {', '.join(catalogue)}, or a custom class as 'module:Class'"
            raise UsageError(option, name, allowed)
        if table:
            allowed = (
                "these options are for a custom class; remove them, or name such a class in "
                f"{option}"
            )
            raise UsageError(f"{option}_options", table, allowed)
        kind = catalogue[name]
        return Choice(option, name, kind, pick(kind.Settings, self.sections))

    def _take_from_algorithm(
        self, kind: type[Section], further: list[dataclasses.Field]
    ) -> dict[str, Any]:
        """Remove the options that the algorithm has set and a custom class declares by itself.

        Returns their values.
        """
        options = inheritance.options_of_algorithm(self.sections)
        taken = {}
        for item in further:
            title = title_of(kind, item)
            value = options.get(title, {}).get(item.name)
            if value is None:
                continue
            section: Any = self.sections.get(title)
            if not hasattr(section, item.name):  # a Peer lacks most options of `learner`
                taken[item.name] = value
            elif getattr(section, item.name) == value:
                taken[item.name] = value
                self.set(title, **{item.name: getattr(type(section)(), item.name)})
        return taken

    def _check_place(self, title: str, choice: Choice, further: list[dataclasses.Field]) -> None:
        """Raise UsageError if an option that a custom class declares by itself is set in a section.

        This can happen if a shipped class has an option with the same name.
        """
        kind = type(choice.settings)
        for item in further:
            section = self.sections.get(title_of(kind, item))
            if hasattr(section, item.name):
                why = f"since {choice.label} is custom and its options belong in {title}.options"
                refuse_changed(section, item.name, f", {why}")


def refuse_changed(section: Any, name: str, why: str) -> None:
    """Raise UsageError if an option is not at its default.

    - why: end of the message, after the default
    """
    item = fields_of(type(section))[name]
    is_table = item.default_factory is not dataclasses.MISSING
    default = {} if is_table else item.default
    if getattr(section, name) != default:
        raise section.refusal(name, f"expected {default!r}{why}")
