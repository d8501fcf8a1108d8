"""The configuration of one run: plain immutable data, checked when it is created.

A run is described by a TOML file with one table per section. `--set section.field=value` takes
precedence over the file. `Config.resolve` fills in values that depend on the number of nodes and
rejects impossible combinations. It never changes a value that the user has set.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from healmpi.algorithms.averages.robust_base import ignores_sparse_changes
from healmpi.algorithms.averaging import Average
from healmpi.algorithms.codecs.codec import BF16, INT8, NONE, TOPK
from healmpi.algorithms.heal.rule import Central
from healmpi.algorithms.participation import OPTION as PARTICIPATION
from healmpi.config import earlier_names
from healmpi.config.catalogue import (
    ALGORITHMS,
    AUTO,
    AVERAGES,
    CUSTOM,
    DATASETS,
    LEARNERS,
    MODELS,
    PARTITIONS,
    RULES,
    TASKS,
    TOPOLOGIES,
    Choice,
    Chosen,
    name_of,
    own,
)
from healmpi.config.identity import Identity, text_of
from healmpi.config.sections import (
    DEFAULT_DATASET,
    EFFECT,
    LOCKSTEP,
    MOST_CYCLES,
    NO_LEDGER,
    REALTIME,
    SECTIONS,
    TIMED,
    UNSCALED,
)
from healmpi.faults import outages, plan, restarts
from healmpi.learning.data import Data, located
from healmpi.learning.datasets.csv.file import Csv
from healmpi.learning.datasets.npz_file import Npz
from healmpi.learning.datasets.text import Text
from healmpi.learning.datasets.user_files import user_files
from healmpi.learning.model import CustomModel, Model
from healmpi.learning.models.files import Start
from healmpi.learning.partition import Partition
from healmpi.learning.targets import KINDS, TOKENS
from healmpi.learning.task import Task
from healmpi.learning.task import check as check_task
from healmpi.messages import GROUP_REDUCTION, Kind
from healmpi.network import profiles
from healmpi.network.machines import ABSENCES
from healmpi.node import Rule
from healmpi.overlay.topology import Topology
from healmpi.plugins.finding import beside, file_source, path_of
from healmpi.settings import (
    NoSettings,
    Section,
    UsageError,
    defaults_of,
    field_names,
    from_table,
    full_name,
    override,
    pick,
    put_back,
    read_toml,
    table_of,
    title_of,
    toml_lines,
)

DEFAULT_NODES = 8

AVERAGE, USUAL_AVERAGE = "average", "mean"
"""The general option for an averaging rule, and its default, which fits every learning rule."""

AVERAGED = (AVERAGE, "hub_average", "client_average")
"""The options of the section `rule` that name an averaging rule."""

MOST_AVERAGED = 10_000
"""Largest number of models for which averaging rules are checked.

With this many, a rule tolerates any share of Byzantine models that it can tolerate at all.
"""


_OWNERS: dict[str, int] = {}
"""Numbers of owners that are known, since a suite needs the same one for each experiment."""


def hash_of(text: str) -> str:
    """First 16 hexadecimal digits of the SHA-256 of `text`.

    The text is canonical JSON of a configuration or of a part of it.
    """
    return hashlib.sha256(text.encode()).hexdigest()[:16]


@dataclass(frozen=True)
class Config:
    """A complete configuration. Each section is an attribute: `config.run.nodes`.

    - sections: the sections by title
    - _chosen: what the options name, once `resolve` has been called
    - _folder: folder of the configuration file; relative paths may refer to it
    """

    sections: dict[str, Any] = field(
        default_factory=lambda: {title: kind() for title, kind in SECTIONS.items()}
    )
    _chosen: Chosen | None = field(default=None, compare=False, repr=False)
    _folder: Path | None = field(default=None, compare=False, repr=False)

    def __getattr__(self, title: str) -> Any:
        try:
            return self.__dict__["sections"][earlier_names.SECTIONS.get(title, title)]
        except KeyError:
            raise AttributeError(title) from None

    @property
    def chosen(self) -> Chosen:
        """What the options name. The configuration must be resolved."""
        assert self._chosen is not None, "the configuration is not resolved"
        return self._chosen

    @staticmethod
    def from_table(table: Mapping[str, Any], folder: Path | None = None) -> Config:
        """Create a configuration from nested tables, as TOML returns them.

        - folder: folder of the file that they come from

        Raises UsageError.
        """
        sections = {title: kind() for title, kind in SECTIONS.items()}
        for key, value in _with_options_of_algorithm(earlier_names.renamed(table)).items():
            if key not in SECTIONS:
                raise UsageError(
                    key, value, f"unknown section; known sections are {', '.join(SECTIONS)}"
                )
            if not isinstance(value, dict):
                known = ", ".join(item.name for item in dataclasses.fields(SECTIONS[key]))
                raise UsageError(key, value, f"expected a table of {known}")
            sections[key] = from_table(SECTIONS[key], value, key)
        return Config(sections, _folder=folder)

    @staticmethod
    def load(path: str | None, overrides: Sequence[str] = ()) -> Config:
        """Read a configuration file and apply `section.field=value` overrides.

        Raises UsageError.
        """
        table = read_toml("FILE", path_of(path)) if path is not None else {}
        folder = None if path is None else path_of(path).parent
        return Config.from_table(overridden(table, overrides), folder)

    def resolve(self, ranks: int = 1) -> Config:
        """A copy in which every 0 that means "choose for me" is replaced.

        - ranks: number of MPI processes

        Raises UsageError for impossible combinations. `learning.partition` checks what depends on
        the data set.
        """
        with beside(self._folder):
            return dataclasses.replace(
                _Resolution(self.sections, ranks).resolve(), _folder=self._folder
            )

    def path_of(self, text: str) -> Path:
        """The path of a file: in the current folder, else in that of the configuration file."""
        with beside(self._folder):
            return path_of(text)

    @property
    def fixed_nodes(self) -> int:
        """The number of nodes that the topology requires; 0: any number.

        The configuration need not be resolved. Raises UsageError.
        """
        with beside(self._folder):
            return int(_Resolution(self.sections, 1).topology_choice().chosen.fixed_nodes)

    def fitted(self, nodes: int) -> Config:
        """A copy with this number of nodes, whatever was set.

        Suites use it: their common options apply to algorithms that need different numbers of
        nodes.
        """
        run = dataclasses.replace(self.run, nodes=nodes)
        evaluated = min(self.evaluation.nodes, nodes)
        evaluation = dataclasses.replace(self.evaluation, nodes=evaluated)
        return Config(self.sections | {"run": run, "evaluation": evaluation}, _folder=self._folder)

    @property
    def learns(self) -> bool:
        """Whether nodes train models. If not, only the overlay runs."""
        return self.chosen.rule.learns

    @property
    def hubs_wanted(self) -> int:
        """Number of hubs or servers that there should be; 0 if all nodes are alike."""
        return self.chosen.topology.hubs_wanted

    @property
    def title(self) -> str:
        """The name of the algorithm, or its topology and rule."""
        if self.run.algorithm != CUSTOM:
            return self.run.algorithm
        return name_of(*(self.chosen.choices[what].label for what in ("topology", "rule")))

    def with_average(self, average: Average) -> Config:
        """A copy that uses this averaging rule. It is still resolved."""
        return Config(
            self.sections, dataclasses.replace(self.chosen, average=average), self._folder
        )

    def with_decay_of_task(self) -> Config | None:
        """A resolved copy with the task's weight decay; None unless the model's default replaced it."""
        chosen, decay = self.chosen, self.chosen.task.weight_decay
        if not chosen.spares_embeddings:
            return None
        learner = type(chosen.learner)(
            dataclasses.replace(chosen.learner.settings, weight_decay=decay)
        )
        sections = self.sections | {
            "learner": dataclasses.replace(self.learner, weight_decay=decay)
        }
        chosen = dataclasses.replace(chosen, learner=learner, spares_embeddings=False)
        return Config(sections, chosen, self._folder)

    def fault_events(self) -> tuple[Any, ...]:
        """The entries of the fault plan."""
        return plan.events_of(self.faults)

    def to_table(self) -> dict[str, Any]:
        """The configuration as nested dictionaries that JSON and TOML can represent."""
        return {title: table_of(section) for title, section in self.sections.items()}

    def to_json(self) -> str:
        """Canonical JSON: sorted keys, no white space."""
        return json.dumps(self.to_table(), sort_keys=True, separators=(",", ":"))

    def hash(self) -> str:
        """16 hexadecimal digits that identify the configuration.

        Fields at their default do not count.
        """
        return hash_of(text_of(self.to_table()))

    def identity(self) -> Identity:
        """What distinguishes this run from others.

        Reads the custom files and data files, if they exist.
        """
        return Identity(self.to_table(), self.chosen.sources() | self.chosen.file_sources())

    def to_toml(self) -> str:
        """The configuration as a TOML file that `Config.load` can read.

        It contains an explanation of each field.
        """
        lines = []
        for title, section in self.sections.items():
            lines += toml_lines(section, title, self._own_settings(title))
        return "\n".join(lines)

    def _own_settings(self, title: str) -> dict[str, Section]:
        """Options of custom classes that are tables of this section, by name of the table."""
        if self._chosen is None:
            return {}
        places = {place: ("rule", f"{place}_options") for place in AVERAGED}
        found = {}
        for what, choice in self._chosen.choices.items():
            section, name = places.get(what, (what, "options"))
            if choice.own and section == title and dataclasses.fields(choice.settings):
                found[name] = choice.settings
        return found


def overridden(table: Mapping[str, Any], overrides: Sequence[str]) -> dict[str, Any]:
    """The tables of a configuration with `section.field=value` applied, and with today's names.

    An override takes precedence under either name of its option. Raises UsageError.
    """
    found, alone = earlier_names.renamed(table), dict[str, Any]()
    for text in overrides:
        override(alone, text, SECTIONS)
        name, equals, value = text.partition("=")
        override(found, earlier_names.option_name(name.strip()) + equals + value, SECTIONS)
    earlier_names.renamed(alone)  # refuses overrides that contradict each other
    return found


def _kind_of(file: str) -> str:
    """The data set that reads files with this name."""
    ends = {suffix: name for name, kind in DATASETS.items() for suffix in kind.suffixes}
    return ends[max((suffix for suffix in ends if file.lower().endswith(suffix)), key=len)]


def _with_options_of_algorithm(table: Mapping[str, Any]) -> Mapping[str, Any]:
    """The table with the options of its algorithm added. Options in the table take precedence."""
    run = table.get("run")
    algorithm = run.get("algorithm") if isinstance(run, dict) else None
    named = ALGORITHMS.get(algorithm) if isinstance(algorithm, str) else None
    found = dict(table)
    for title, options in named.options.items() if named else ():
        given = found.get(title, {})
        if isinstance(given, dict):
            found[title] = {**options, **given}
    return found


class _Resolution:
    """Resolves a configuration, section by section. The given sections are not changed."""

    def __init__(self, sections: Mapping[str, Any], ranks: int):
        self._sections, self._ranks = dict(sections), ranks
        self._choices: dict[str, Choice] = {}

    def resolve(self) -> Config:
        choice = self.topology_choice()
        nodes = self._nodes(choice)
        self._set("run", nodes=nodes)
        if self._has_budget:  # what is ignored must not distinguish runs
            self._set("run", cycles=defaults_of(SECTIONS["run"])["cycles"])
        topology = self._topology(choice, nodes)
        rule, rule_settings = self._rule(topology)
        average = self._average(topology, rule, rule_settings)
        if self._choices["topology"].own or self._choices["rule"].own:
            self._set("run", algorithm=CUSTOM)
        data = self._data()
        task = self._task(data)
        model, partition = self._model(data), self._partition()
        learner, spares_embeddings = self._learner(task, model)
        with self._choices["rule"].called("check_learner"):
            rule.check_learner(rule_settings, learner.plain_rate(task))
        reads_tokens = model.reads_tokens or (data.unscaled and isinstance(model, CustomModel))
        data.keeps_tokens = task.targets == TOKENS or reads_tokens
        model.start = self._start()
        parts = topology, rule, rule_settings, average, data, partition, model, learner, task
        has_ledger = self._sections["ledger"].kind != NO_LEDGER
        asks = bool(rule.kinds) and restarts.may_ask(plan.events_of(self._sections["faults"]))
        chosen = Chosen(*parts, self._choices, has_ledger, spares_embeddings, asks)
        self._check(nodes, chosen)
        return Config(self._sections, chosen)

    def _set(self, title: str, **values: Any) -> None:
        self._sections[title] = dataclasses.replace(self._sections[title], **values)

    def _nodes(self, topology: Choice) -> int:
        given, fixed = self._sections["run"].nodes, topology.chosen.fixed_nodes
        if fixed and given not in (0, fixed):
            allowed = (
                f"topology {topology.label!r} needs exactly {fixed}; set {fixed}, or 0 (automatic)"
            )
            raise UsageError("run.nodes", given, allowed)
        nodes = fixed or given
        if not nodes:
            nodes = self._owners() if self._partition_choice().chosen.needs_owners else 0
        nodes = nodes or max(self._ranks, DEFAULT_NODES)
        if nodes < 2 and not fixed:
            raise UsageError(
                "run.nodes",
                nodes,
                "expected at least 2, or 0 for the number of ranks or 8, whichever is larger",
            )
        if self._ranks > nodes:
            allowed = f"at least one node per rank is needed, and this job has {self._ranks} ranks"
            raise UsageError("run.nodes", nodes, allowed)
        return nodes

    # Find what a section names.

    def _choose(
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
        section, option = self._sections[title], f"{title}.{named_by}"
        if not section.factory:
            return self._shipped(title, catalogue, name, option)
        if getattr(section, named_by) not in (AUTO, CUSTOM):
            raise section.refusal(
                "factory", f"leave it empty, or set {option} to 'auto' or 'custom'"
            )
        return self._custom(title, base)

    def _custom(self, title: str, base: type | None) -> Choice:
        """The class that the `factory` of a section names."""
        section = self._sections[title]
        named = functools.partial(own, f"{title}.factory", section.factory, base)
        choice = named(section.options, f"{title}.options")
        if inherited := self._take_from_algorithm(type(choice.settings)):
            choice = named(inherited | section.options, f"{title}.options")
        self._check_place(title, choice)
        return choice

    def _take_from_algorithm(self, kind: type[Section]) -> dict[str, Any]:
        """Remove the options that a custom class has inherited and the algorithm has set.

        Returns their values.
        """
        algorithm, found = ALGORITHMS.get(self._sections["run"].algorithm), {}
        for item in dataclasses.fields(kind):
            title = title_of(kind, item)
            value = algorithm.options.get(title, {}).get(item.name) if algorithm else None
            if value is not None and getattr(self._sections[title], item.name) == value:
                found[item.name] = value
                self._set(title, **{item.name: getattr(SECTIONS[title](), item.name)})
        return found

    def _shipped(self, title: str, catalogue: Mapping[str, Any], name: str, option: str) -> Choice:
        """The shipped class that `option` names, for a section without a `factory`."""
        section = self._sections[title]
        if name == CUSTOM:
            raise section.refusal("factory", f"expected 'module:Name' when {option} is 'custom'")
        if section.options:
            allowed = f"these options are for a custom class; remove them, or set {title}.factory"
            raise section.refusal("options", allowed)
        return self._named(option, name, {}, catalogue)

    def _named(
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
        return Choice(option, name, kind, pick(kind.Settings, self._sections))

    def _check_place(self, title: str, choice: Choice) -> None:
        """Raise UsageError if an option of a custom class is set in a section of the configuration.

        This can happen if a shipped class has an option with the same name.
        """
        kind = type(choice.settings)
        for item in dataclasses.fields(kind):
            section = self._sections.get(full_name(kind, item).rpartition(".")[0])
            if hasattr(section, item.name):
                why = f"since {choice.label} is custom and its options belong in {title}.options"
                _refuse_changed(section, item.name, f", {why}")

    def _settle(self, title: str, choice: Choice, settings: Any, named_by: str = "name") -> None:
        """Store a choice and write its resolved options back to the sections."""
        if type(settings) is not type(choice.settings):
            found = type(settings).__name__
            raise choice.refusal(f"resolve() must return the class's Settings, not {found}")
        self._choices[title] = dataclasses.replace(choice, settings=settings)
        if choice.own:
            self._set(title, options=table_of(settings))
        else:
            put_back(settings, self._sections)
        self._set(title, **{named_by: CUSTOM if choice.own else choice.label})

    def _name_of(self, title: str, names: Sequence[str]) -> str:
        """The name of the topology or rule.

        The algorithm determines it. If the algorithm is 'custom', the section names it.
        """
        algorithm, section = self._sections["run"].algorithm, self._sections[title]
        if section.factory:
            return CUSTOM
        if algorithm == CUSTOM:
            if section.name == AUTO:
                allowed = f"expected one of {', '.join(names)} with run.algorithm = {CUSTOM!r}"
                raise UsageError(f"{title}.name", section.name, allowed)
            return section.name
        implied = getattr(ALGORITHMS[algorithm], title)
        if section.name in (AUTO, implied):
            return implied
        # If one half is custom, run.algorithm no longer applies, and the other half can be any.
        if self._sections["rule" if title == "topology" else "topology"].factory:
            return section.name
        allowed = f"expected {implied!r} or 'auto' with run.algorithm = {algorithm!r}"
        other = (
            f"for another combination, set run.algorithm = {CUSTOM!r}, topology.name and rule.name"
        )
        raise UsageError(f"{title}.name", section.name, f"{allowed}; {other}")

    # Resolve each section.

    def topology_choice(self) -> Choice:
        """The class of the topology. The number of nodes is not known yet."""
        name = self._name_of("topology", list(TOPOLOGIES))
        choice = self._choose("topology", TOPOLOGIES, Topology, name)
        _check_kinds(choice)
        fixed = choice.chosen.fixed_nodes
        if type(fixed) is not int or fixed < 0:
            allowed = f"its `fixed_nodes` must be a whole number of at least 0, not {fixed!r}"
            raise choice.refusal(allowed)
        return choice

    def _topology(self, choice: Choice, nodes: int) -> Topology:
        kind, seed = choice.chosen, self._sections["run"].seed
        with choice.called("resolve"):
            settings = kind.resolve(choice.settings, nodes)
        self._settle("topology", choice, settings)
        with choice.called(f"{kind.__name__}(settings, nodes, seed)"):
            return kind(settings, nodes, seed)

    def _rule(self, topology: Topology) -> tuple[type[Rule], Any]:
        choice = self._choose("rule", RULES, Rule, self._name_of("rule", list(RULES)))
        rule = choice.chosen
        if rule.needs not in topology.serves:
            topologies = [name for name, one in TOPOLOGIES.items() if rule.needs in one.serves]
            rules = [name for name, one in RULES.items() if one.needs in topology.serves]
            raise self._choices["topology"].refusal(
                f"rule.name = {choice.label!r} needs a topology of the kind {rule.needs!r}; "
                f"choose one of {', '.join(topologies)}, or keep this topology and set rule.name "
                f"to one of {', '.join(rules)}"
            )
        self._check_participation(choice)
        _check_kinds(choice)
        _check_vectors(choice)
        with choice.called("resolve"):
            settings = rule.resolve(choice.settings, topology)
        self._settle("rule", choice, settings)
        with choice.called("round_ticks"):
            rule.round_ticks(settings)
        self._check_codec(choice, settings)
        return rule, settings

    def _check_codec(self, choice: Choice, settings: Any) -> None:
        """Raise UsageError if the rule sends nothing that `rule.codec` can pack."""
        section, rule = self._sections["rule"], choice.chosen
        label = f"rule.name = {choice.label!r}"
        if section.codec == NONE:
            return
        if not any(one.carries_model and one != GROUP_REDUCTION for one in rule.kinds):
            raise section.refusal("codec", f"expected {NONE!r} with {label}, which sends no models")
        if section.codec != TOPK:
            return
        others = f"{NONE!r}, {BF16!r} or {INT8!r}"
        if not rule.common_model:
            why = "because its nodes do not continue from a common model"
            raise section.refusal("codec", f"expected {others} with {label}, {why}")
        with choice.called("vector_size"):
            alone = rule.vector_size(settings, 1) == 1
        if not alone:
            why = "because more than the model is sent (control variates, for example)"
            raise section.refusal(
                "codec", f"expected {others} with {label} and these options, {why}"
            )

    def _check_participation(self, rule: Choice) -> None:
        """Raise UsageError if `participation` is set for a rule in which all nodes take part."""
        if PARTICIPATION in field_names(type(rule.settings)):
            return
        others = [name for name, one in RULES.items() if PARTICIPATION in field_names(one.Settings)]
        why = f" with rule.name = {rule.label!r}, in which all nodes take part"
        instead = f"rules with partial participation are {', '.join(others)}"
        _refuse_changed(self._sections["rule"], PARTICIPATION, f"{why}; {instead}")

    def _average(self, topology: Topology, rule: type[Rule], settings: Any) -> Average:
        """The averaging rules of hubs, of clients and of all others, combined."""
        topology_choice, rule_choice = self._choices["topology"], self._choices["rule"]

        @functools.cache
        def most_averaged() -> Mapping[str, int]:
            """For each option in AVERAGED, the largest number of models that a node averages."""
            with topology_choice.called("links"):
                senders = topology.most_senders()
            with rule_choice.called("most_averaged"):
                return rule.most_averaged(settings, topology, senders)

        found: dict[str, Average] = {}
        for place in AVERAGED:
            choice = self._average_choice(place)
            if choice is None:
                continue
            self._choices[place] = choice
            try:
                found[place] = choice.chosen(choice.settings)
            except Exception as error:
                call = f"{choice.chosen.__name__}(settings)"
                reason = f"{call} failed ({type(error).__name__}: {error})"
                raise choice.refusal(reason) from error
            if (place, choice.label) != (AVERAGE, USUAL_AVERAGE):
                knows_own = rule.centres and place == AVERAGE
                self._check_average(choice, found[place], most_averaged().get(place), knows_own)
        for place in found:
            if self._choices[place].own:
                self._set("rule", **{f"{place}_options": table_of(self._choices[place].settings)})
        general, *special = (found.get(place) for place in AVERAGED)
        assert general is not None
        if self._sections["rule"].codec == TOPK and ignores_sparse_changes(general):
            why = (
                "most clients send no change for any given weight, so this average would learn "
                "nothing"
            )
            raise self._choices[AVERAGE].refusal(
                f"with rule.codec = {TOPK!r}, {why}; choose another average, or set rule.before = "
                "'nnm'"
            )
        return general.elsewhere(*special) if any(special) else general

    def _average_choice(self, place: str) -> Choice | None:
        """The averaging rule that an option names; None: the same as `rule.average`."""
        section, option = self._sections["rule"], f"rule.{place}"
        name, table = getattr(section, place), getattr(section, f"{place}_options")
        if not name and place != AVERAGE:
            if not table:
                return None
            name, table = section.average, section.average_options | table
        if place == AVERAGE or ":" in name or not table:
            return self._named(option, name, table, AVERAGES, Average)
        # Options that are not given are taken from the general ones.
        choice = self._named(option, name, {}, AVERAGES)
        table = dataclasses.asdict(choice.settings) | table
        settings = from_table(choice.chosen.Settings, table, f"{option}_options")
        return dataclasses.replace(choice, settings=settings)

    def _check_average(
        self, choice: Choice, average: Average, most: int | None, knows_own: bool
    ) -> None:
        """Raise UsageError if an averaging rule has no effect or never tolerates enough models.

        - most: largest number of models that a node averages; None: it averages none
        - knows_own: whether the node's own model is marked among them
        """
        if most is None:
            usual = USUAL_AVERAGE if choice.option == f"rule.{AVERAGE}" else ""
            rule = self._choices["rule"].label
            raise choice.refusal(f"it has no effect with rule.name = {rule!r}; expected {usual!r}")
        if average.centred and not knows_own:
            why = (
                "this averaging rule starts from the node's own model, which is not identified "
                "in this step"
            )
            raise choice.refusal(f"{why}; choose another averaging rule")
        if all(average.falls_short(count) for count in range(1, min(most, MOST_AVERAGED) + 1)):
            models = f"{most} model{'s' if most != 1 else ''}"
            tolerated = f"f = {average.expected_byzantine(most)} Byzantine models"
            raise choice.refusal(
                f"it cannot tolerate {tolerated} when a node averages at most {models}; choose "
                "another averaging rule or a smaller f"
            )

    def _data(self) -> Data:
        section = self._sections["data"]
        name = section.dataset
        if name == AUTO:
            name = self._usual_data()
        choice = self._choose("data", DATASETS, Data, name, "dataset")
        self._settle("data", choice, choice.settings, "dataset")
        with choice.called(f"{choice.chosen.__name__}(settings)"):
            data: Data = choice.chosen(located(choice.settings))
        data.unscaled = section.scaling == UNSCALED
        return data

    def _usual_data(self) -> str:
        """The data set that reads `data.file` or `data.folder`, else the default one."""
        section, task = self._sections["data"], TASKS.get(self._sections["task"].name)
        file, is_text = section.file, task is not None and task.targets == TOKENS
        if section.folder and not file:
            try:
                found = user_files(section, (".npz", ".csv", ".tsv", ".txt", ".json"))
            except UsageError:
                return DEFAULT_DATASET
            file = found.files[0].path.name
            is_text |= not found.left and ".txt" in file.lower()
        if not file:
            return DEFAULT_DATASET
        kind = _kind_of(file)
        return Text.name if is_text and kind == Csv.name else kind

    def _task(self, data: Data) -> Task:
        name = self._sections["task"].name
        choice = self._choose("task", TASKS, Task, data.task if name == AUTO else name)
        if choice.own:
            check_task(choice.chosen, choice.refusal)
        self._settle("task", choice, choice.settings)
        with choice.called(f"{choice.chosen.__name__}(settings)"):
            task = choice.chosen(choice.settings)
        if not task.targets and isinstance(data, (Csv, Npz)):
            how = (
                "how to read the targets in the data file; expected one of "
                f"{', '.join(map(repr, KINDS))}"
            )
            raise choice.refusal(f"its `targets` must say {how}")
        data.wanted, task.factory = task.targets, choice.label if choice.own else ""
        return task

    def _model(self, data: Data) -> Model:
        name, dataset = self._sections["model"].name, self._choices["data"]
        if name == AUTO and not self._sections["model"].factory and data.model not in MODELS:
            raise dataset.refusal(
                f"its `model` attribute is {data.model!r}; expected one of {', '.join(MODELS)}"
            )
        choice = self._choose("model", MODELS, None, data.model if name == AUTO else name)
        self._settle("model", choice, choice.settings)
        if choice.own:
            has_settings = not isinstance(choice.settings, NoSettings)
            return CustomModel(
                choice.label, choice.chosen, choice.settings if has_settings else None
            )
        # The shape of a custom data set's samples is not known before it is loaded.
        if choice.chosen.needs_images and not data.images and not dataset.own:
            others = ", ".join(repr(one) for one, kind in MODELS.items() if not kind.needs_images)
            raise choice.refusal(
                f"expected {others} or 'custom' with data.dataset = {dataset.label!r}, since "
                f"{choice.label} needs images of 28 x 28 pixels"
            )
        return choice.chosen(located(choice.settings))

    def _start(self) -> Start | None:
        """The file from which the models start. It decides about the results, like custom files."""
        section = self._sections["model"]
        if not section.start:
            return None
        path = path_of(section.start)
        if not path.is_file():
            hint = "; model.pretrained takes a folder" if path.is_dir() else ""
            raise section.refusal("start", f"expected an existing file{hint}")
        if section.initial != "common":
            raise section.refusal("initial", "expected 'common' if model.start names a file")
        source = file_source(path)
        self._choices["start"] = Choice(
            Start.OPTION, section.start, None, NoSettings(), True, source
        )
        return Start(path)

    def _partition_choice(self) -> Choice:
        """The class of the partition. Its name is in the section `data`, its factory is not."""
        data, section = self._sections["data"], self._sections["partition"]
        if section.factory:
            if data.partition != CUSTOM:
                _refuse_changed(data, "partition", " or 'custom' if partition.factory is set")
            return self._custom("partition", Partition)
        return self._shipped("partition", PARTITIONS, data.partition, "data.partition")

    def _partition(self) -> Partition:
        choice = self._partition_choice()
        if choice.own:
            self._set("data", partition=CUSTOM)
            self._set("partition", options=table_of(choice.settings))
        self._choices["partition"] = choice
        with choice.called(f"{choice.chosen.__name__}(settings)"):
            partition: Partition = choice.chosen(choice.settings)
        return partition

    def _owners(self) -> int:
        """Number of owners of the samples."""
        other = _Resolution(self._sections, self._ranks)
        data = other._data()
        other._task(data)
        choice, seed = other._choices["data"], self._sections["run"].seed
        with choice.called(f"load({seed})", OSError, MemoryError):
            files = [file_source(path).sha256 for path in map(Path, data.files())]
            mark = repr((type(data), data.settings, data.wanted, files))
            if mark not in _OWNERS or not files:
                _OWNERS[mark] = len(data.load(seed).owner_names)
        return _OWNERS[mark]

    def _learner(self, task: Task, model: Model) -> tuple[Any, bool]:
        """The kind of learner, and `Chosen.spares_embeddings`."""
        kind = LEARNERS[self._sections["learner"].kind]
        settings: Any = pick(kind.Settings, self._sections)
        kind.check(settings)
        filled = settings.of_task(task, model)
        put_back(filled, self._sections)
        return kind(filled), settings.spares_embeddings(task, model)

    # Check the combination.

    def _check(self, nodes: int, chosen: Chosen) -> None:
        run, evaluation = self._sections["run"], self._sections["evaluation"]
        self._check_clock()
        if self._has_budget:
            self._check_budget()
        if chosen.has_ledger:
            self._check_ledger(chosen)
        regions = self._check_network()
        most, rule = (plan.ANY_NUMBER, None) if chosen.topology.spared else (nodes, chosen.rule)
        cycles = MOST_CYCLES if self._has_budget else run.cycles
        plan.check(self._sections["faults"], most, rule, cycles, regions)
        plan.check_needs(self._sections["faults"], self._in_effect())
        if traces := outages.checked_traces(self._sections["faults"].plan, path_of):
            self._choices["trace"] = Choice("faults.plan", "file", None, NoSettings(), True, traces)
        ticks = chosen.overlay_ticks + 1 + chosen.round_ticks
        if (run.cycles + run.warmup_cycles) * ticks >= 2**31:
            allowed = (
                "too many cycles; a run must have fewer than 2^31 ticks, and each cycle takes up to"
            )
            raise run.refusal("cycles", f"{allowed} {ticks}")
        if evaluation.nodes > nodes:
            raise evaluation.refusal(
                "nodes", f"expected at most run.nodes ({nodes}), or 0 for all nodes"
            )

    def _in_effect(self) -> dict[str, Any]:
        """The sections, with the values of the options that custom classes have inherited."""
        found = {title: SimpleNamespace(**table_of(one)) for title, one in self._sections.items()}
        for settings in (self._choices[what].settings for what in ("topology", "rule")):
            for item in dataclasses.fields(settings):
                section = found.get(title_of(type(settings), item))
                if hasattr(section, item.name):
                    setattr(section, item.name, getattr(settings, item.name))
        return found

    def _check_clock(self) -> None:
        """Raise UsageError for options without effect, or classes that need another clock."""
        kind, timed = self._sections["clock"].kind, f"clock.kind is {' or '.join(map(repr, TIMED))}"
        no_time = f" unless {timed}; lockstep does not simulate time"
        if kind == LOCKSTEP:
            for title in ("clock", "network", "compute"):
                for name in field_names(SECTIONS[title]):
                    if name != "kind":
                        _refuse_changed(self._sections[title], name, no_time)
        for (title, name), (by, values) in EFFECT.items():
            section = self._sections[title]
            if getattr(section, by) not in values:
                unless = f" unless {title}.{by} is {' or '.join(map(repr, values))}"
                _refuse_changed(section, name, unless)
        faults = self._sections["faults"]
        if faults.real and kind != REALTIME:
            why = "with other clocks all ranks wait for each other"
            raise faults.refusal("real", f"expected false unless clock.kind is {REALTIME!r}; {why}")
        if faults.real and restarts.are_planned(plan.events_of(faults)):
            why = "the plan cannot start a killed rank again"
            raise faults.refusal("real", f"expected false if crashed nodes restart; {why}")
        if kind == LOCKSTEP:
            plan.check_without_time(faults, no_time)
        if self._sections["evaluation"].every_s and kind == LOCKSTEP:
            raise self._sections["evaluation"].refusal("every_s", f"expected 0{no_time}")
        for title in ("topology", "rule"):
            if kind in TIMED and not self._choices[title].chosen.asynchronous:
                allowed = "expected a class with `asynchronous = True` (docs/extending.md) if clock.kind is"
                raise self._choices[title].refusal(f"{allowed} {kind!r}")

    @property
    def _has_budget(self) -> bool:
        """Whether seconds or bytes end the run, instead of `run.cycles`."""
        return bool(self._sections["run"].seconds or self._sections["run"].megabytes)

    def _check_budget(self) -> None:
        """Raise UsageError if seconds or bytes cannot end the run."""
        run, learner, compute = (self._sections[title] for title in ("run", "learner", "compute"))
        kind = self._sections["clock"].kind
        if run.seconds and kind == LOCKSTEP:
            timed = " or ".join(map(repr, TIMED))
            allowed = f"expected 0 unless clock.kind is {timed}; lockstep does not simulate time"
            raise run.refusal("seconds", allowed)
        if run.megabytes and kind == REALTIME:
            why = "ranks do not meet after a cycle to add up their bytes"
            raise run.refusal("megabytes", f"expected 0 if clock.kind is {REALTIME!r}: {why}")
        if not run.seconds and compute.availability == "markov":
            why = "absences are drawn in advance, up to the end of the run"
            allowed = f"expected more than 0 with run.megabytes and 'markov' availability: {why}"
            raise run.refusal("seconds", allowed)
        why = " with run.seconds or run.megabytes, since the number of cycles is not given"
        _refuse_changed(learner, "schedule", why)
        if 0 < learner.warmup < 1:
            raise learner.refusal("warmup", f"expected 0 or a number of steps{why}")

    def _check_ledger(self, chosen: Chosen) -> None:
        """Raise UsageError if the run has no hubs to check, or nobody can recompute their work."""
        ledger, rule = self._sections["ledger"], self._sections["rule"]
        if chosen.rule is not Central:
            names = ", ".join(name for name, one in ALGORITHMS.items() if one.rule == Central.name)
            why = f"the ledger is for hubs and servers that average in rounds, as in {names}"
            label = self._choices["rule"].label
            raise ledger.refusal(
                "kind", f"expected {NO_LEDGER!r} with rule.name = {label!r}; {why}"
            )
        if restarts.are_planned(plan.events_of(self._sections["faults"])):
            why = "a restart loses the round whose records the node would have to prove"
            raise ledger.refusal("kind", f"expected {NO_LEDGER!r} if crashed nodes restart; {why}")
        if rule.codec != NONE:
            why = "a packed model is not the average that its hub has signed"
            raise rule.refusal(
                "codec", f"expected {NONE!r} with ledger.kind = {ledger.kind!r}; {why}"
            )
        if rule.outer != NONE:
            why = "a hub's step depends on its momentum, so other nodes cannot recompute it"
            _refuse_changed(ledger, "check_rate", f" with rule.outer = {rule.outer!r}; {why}")
        for place in AVERAGED[:2]:
            if place in self._choices and self._choices[place].own:
                why = "proofs are verified without custom code"
                _refuse_changed(ledger, "check_rate", f" with a custom rule.{place}; {why}")

    def _check_network(self) -> Sequence[str]:
        """Check the files of network and machines. Returns the regions of the network."""
        profile = self._sections["network"].profile
        availability = self._sections["compute"].availability
        found = profiles.chosen(self._sections["network"], path_of(profile))
        for name, option, text, known in (
            ("network", "network.profile", profile, profiles.NAMES),
            ("absences", "compute.availability", availability, ABSENCES),
        ):
            if text not in known and path_of(text).is_file():
                # The contents of this file affect the results, like those of a custom class.
                source = file_source(path_of(text))
                self._choices[name] = Choice(option, text, None, NoSettings(), True, source)
        return () if found is None else found.regions


def _refuse_changed(section: Any, name: str, why: str) -> None:
    """Raise UsageError if an option is not at its default.

    - why: end of the message, after the default
    """
    default = next(item.default for item in dataclasses.fields(section) if item.name == name)
    if getattr(section, name) != default:
        raise section.refusal(name, f"expected {default!r}{why}")


def _check_vectors(choice: Choice) -> None:
    names = choice.chosen.message_vectors
    are_names = isinstance(names, tuple) and all(isinstance(name, str) for name in names)
    if not (are_names and names[:1] == ("model",) and len(set(names)) == len(names)):
        raise choice.refusal(
            "its `message_vectors` must be a tuple of different names that begins with 'model', "
            f"not {names!r}"
        )


def _check_kinds(choice: Choice) -> None:
    kinds = choice.chosen.kinds
    if not (isinstance(kinds, tuple) and all(isinstance(kind, Kind) for kind in kinds)):
        raise choice.refusal("its `kinds` must be a tuple of healmpi.messages.kind(...)")
