"""The configuration of one run: plain immutable data, checked when it is created.

A run is described by a TOML file with one table per section. `--set section.field=value` takes
precedence over the file. `Config.resolve` fills in values that depend on the number of nodes and
rejects impossible combinations (resolution/). It never changes a value that the user has set, and
it loads data only if the number of nodes follows from their owners.
"""

import dataclasses
import functools
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from healmpi.algorithms.averaging import Average
from healmpi.config.catalogue import AUTO, CUSTOM, DIGEST, Chosen, name_of
from healmpi.config.data_owners import count_owners
from healmpi.config.effects import needs
from healmpi.config.effects.run import Run
from healmpi.config.identity import INPUT_FILES, Identity, defaults_in
from healmpi.config.protocol.catalogue import INHERITABLE
from healmpi.config.protocol.sections import sections_of
from healmpi.config.resolution import local, steps
from healmpi.config.resolution.averages import AVERAGED
from healmpi.config.sections import SECTIONS
from healmpi.datasets.local_files import NO_FILES, LocalFiles
from healmpi.faults import plan
from healmpi.files import stored_options
from healmpi.plugins.finding import beside, path_of
from healmpi.settings import (
    Section,
    UsageError,
    fields_of,
    hints_of,
    override,
    read_toml,
    table_of,
    toml_lines,
)


@dataclass(frozen=True)
class Config:
    """A complete configuration. Each section is an attribute: `config.run.nodes`.

    - sections: the sections by title
    - _chosen: what the options name, once `resolve` has been called
    - _folder: folder of the configuration file; relative paths may refer to it
    - _local: with `data.local`, the files of all ranks, once `with_local_files` has been called
    - given: the options that the user has set, named as in `stored_options.by_name`
    - claim: for a run of a benchmark class, see results.schema.CLASS. Changed copies lack it
    """

    sections: dict[str, Any] = field(
        default_factory=lambda: {title: kind() for title, kind in SECTIONS.items()}
    )
    _chosen: Chosen | None = field(default=None, compare=False, repr=False)
    _folder: Path | None = field(default=None, compare=False, repr=False)
    _local: LocalFiles | None = field(default=None, compare=False, repr=False)
    given: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    claim: str = field(default="", compare=False, repr=False)

    def __getattr__(self, title: str) -> Any:
        if title not in SECTIONS:
            raise AttributeError(title)
        return self.sections[title]

    def _with(
        self, sections: dict[str, Any], chosen: Chosen | None, files: LocalFiles | None = None
    ) -> Config:
        usual_names = chosen.usual_names if chosen else {}
        # A value that its usual section cannot hold is still in `options`.
        stays = stored_options.by_name(
            {title: {"options": sections[title].options} for title in INHERITABLE}
        )
        given = {name if name in stays else usual_names.get(name, name) for name in self.given}
        return Config(sections, chosen, self._folder, files, frozenset(given))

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
        sections = sections_of(table, SECTIONS)
        return Config(sections, _folder=folder, given=frozenset(stored_options.by_name(table)))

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

        Raises UsageError for impossible combinations. `datasets.partition` checks what depends on
        the data set.
        """
        with beside(self._folder):
            if self.data.local:
                return (self if self._local else self.with_local_files())._resolved_locally()
            counts_owners = steps.has_node_per_owner(self.sections, self.given)
            owners = count_owners(self.sections) if counts_owners else 0
            return self._with(*steps.resolve(self.sections, self.given, ranks, owners))

    def _resolved_locally(self) -> Config:
        try:
            return self._with(*steps.resolve(self.sections, self.given, 1, 0, self._local))
        except UsageError as error:
            name, value, allowed = error.args
            if name != "run.nodes" or local.WITH_LOCAL in allowed:
                raise
            how = "each file is a node, so choose another run.algorithm, such as 'allreduce'"
            raise UsageError(name, value, f"{allowed}; {local.WITH_LOCAL} {how}") from None

    def with_local_files(
        self, rank: int = 0, allgather: local.Allgather | None = None, is_preview: bool = False
    ) -> Config:
        """A copy that knows the files of all ranks, if `data.local` is set. It is not resolved yet.

        Called on all ranks together, which all raise UsageError or none.

        - allgather: None for a single process
        - is_preview: whether the run will have further ranks, whose files are unknown
        """
        if not self.data.local:
            return self
        with beside(self._folder):
            sections, files = local.survey(self.sections, rank, allgather or (lambda one: [one]))
        return self._with(sections, None, files._replace(is_preview=is_preview))

    def without_local_files(self) -> Config:
        """A copy of a stored configuration that can be resolved where its local files are not."""
        return self._with(self.sections, None, NO_FILES)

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
            return steps.fixed_nodes(self.sections, self.given)

    def fitted(self, nodes: int) -> Config:
        """A copy with this number of nodes, whatever was set.

        Suites use it: their common options apply to algorithms that need different numbers of
        nodes.
        """
        run = dataclasses.replace(self.run, nodes=nodes)
        evaluated = min(self.evaluation.nodes, nodes)
        evaluation = dataclasses.replace(self.evaluation, nodes=evaluated)
        return self._with(self.sections | {"run": run, "evaluation": evaluation}, None)

    def with_default_score(self, score: str) -> Config:
        """A copy with this `task.score` in place of 'auto'. It is not resolved.

        Suites use it, so that all their runs are judged alike.
        """
        task = dataclasses.replace(self.task, score=score) if self.task.score == AUTO else self.task
        return self._with(self.sections | {"task": task}, None)

    @property
    def learns(self) -> bool:
        """Whether nodes train models. If not, only the overlay runs."""
        return self.chosen.rule.learns

    @property
    def failures_abort(self) -> bool:
        """Whether nodes fail in this run, and then lose what they have under way."""
        return self.rule.failures_abort and "rule.failures_abort" not in self.unused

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
        return self._with(self.sections, dataclasses.replace(self.chosen, average=average))

    def with_defaults(self, values: Mapping[str, Any]) -> Config:
        """A copy of a resolved configuration, with these values in place of today's defaults.

        - values: named as in `stored_options.by_name`

        Raises UsageError.
        """
        given = {title: table_of(section) for title, section in self.chosen.given.items()}
        table = stored_options.with_values(given, {"run.nodes": self.run.nodes, **values})
        # While the copy is resolved, the values count as set, so that no automatic one wins.
        inherited = self.chosen.usual_names.values()
        settled = self.given | {
            name for name in values if name in inherited or name.endswith(".hubs_train")
        }
        copy = Config(sections_of(table, SECTIONS), None, self._folder, self.chosen.local, settled)
        return dataclasses.replace(copy.resolve(), given=self.given)

    def fault_events(self) -> tuple[Any, ...]:
        """The entries of the fault plan."""
        return plan.events_of(self.faults)

    def to_table(self) -> dict[str, Any]:
        """The configuration as nested dictionaries that JSON and TOML can represent."""
        return {title: table_of(section) for title, section in self.sections.items()}

    @functools.cached_property
    def unused(self) -> frozenset[str]:
        """The options that have no effect, named like `given`; none are known until it is resolved."""
        if self._chosen is None:
            return frozenset()
        return needs.unused_in(Run(self.sections, self.chosen))

    def stored_table(self) -> stored_options.Table:
        """The table that files store and hash.

        A default that has no effect is stored as the option's first one. So if it has changed, the
        run still has the configuration of those before.
        """
        table = self.to_table()
        idle = {
            option: first
            for option, value, first, today in defaults_in(table)
            if value == today and option in self.unused
        }
        return stored_options.with_values(table, idle)

    def to_json(self) -> str:
        """The configuration as files store it."""
        return stored_options.text_of(self.stored_table())

    def hash(self) -> str:
        """16 hexadecimal digits that identify the configuration."""
        return stored_options.config_hash(self.stored_table())

    def identity(self, sources: Mapping[str, str] | None = None) -> Identity:
        """What distinguishes this run from others.

        - sources: see Identity. None: the custom files and data files are read, if they exist
        """
        if sources is None:
            sources = self.code_sources() | self.chosen.file_sources()
        edited = frozenset(key for file in self.run.edited_files for key in self.digests_of(file))
        table = self.stored_table()
        return Identity(table, sources, self.given, self.unused, edited, self.chosen.usual_names)

    def code_sources(self) -> dict[str, str]:
        """The part of `Identity.sources` that is known without reading data."""
        return self.chosen.sources() | self.chosen.imported_sources()

    def digests_of(self, file: str) -> list[str]:
        """The keys of `Identity.sources` under which a file of custom code has its digest."""
        sources, path = self.code_sources(), self.path_of(file).resolve()
        code = {key.removesuffix(DIGEST) for key in sources if key.endswith(DIGEST)} - {
            *INPUT_FILES
        }
        return [what + DIGEST for what in code if Path(sources[f"{what}_file"]).resolve() == path]

    def to_toml(self) -> str:
        """The configuration as a TOML file that `Config.load` can read, with explanations."""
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
            if (
                choice.own
                and section == title
                and (table := getattr(self.sections[title], name, {}))
            ):
                found[name] = _only(choice.settings, table)
        return found


def _only(settings: Section, names: Collection[str]) -> Section:
    """A section with only these options of another one."""
    kind = type(settings)
    if len(names) == len(fields_of(kind)):
        return settings
    kept = [
        (name, hints_of(kind)[name], field(metadata=item.metadata))
        for name, item in fields_of(kind).items()
        if name in names
    ]
    part = dataclasses.make_dataclass(kind.__name__, kept, bases=(Section,), frozen=True)
    section: Section = part(**{name: getattr(settings, name) for name in names})
    return section


def overridden(table: Mapping[str, Any], overrides: Sequence[str]) -> dict[str, Any]:
    """A copy of the tables of a configuration with `section.field=value` applied. Raises UsageError."""
    found = {title: dict(one) if isinstance(one, dict) else one for title, one in table.items()}
    for text in overrides:
        override(found, text, SECTIONS)
    return found
