"""A paragraph for a paper on how the runs of a task were made. All facts come from their files."""

import functools
import re
from collections.abc import Callable, Iterable, Sequence

from healmpi_analysis import metrics
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.formatting import extent, listed, plural
from healmpi_analysis.groups import Group, data_and_model, is_own, name_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.study.options import further_options
from healmpi_analysis.study.settings import Setting

Labels = frozenset[str]
"""The labels of some groups."""

_NOTHING = "nothing"
_NO_TUNING = "The files record no tuning."

_PARTITIONS = {
    "iid": "at random",
    "dirichlet": "by a Dirichlet distribution of labels (alpha = {alpha})",
    "shards": "in {shards_per_node} shards of sorted labels each",
    "natural": "by their owners",
}


def paragraph(settings: Sequence[Setting]) -> str:
    """Describe data, training, faults, options, seeds, tuning and version of a task's settings."""
    ranked = [group for setting in settings for group in setting.groups]
    groups = [*ranked, *settings[0].references]
    runs = [run for group in groups for run in group.one_of_each_seed]
    whose = functools.partial(_whose, groups, settings)

    def each(describe: Callable[[Record], str]) -> str:
        """The text that all runs have, or each text with the runs that have it."""
        texts = _holders(groups, lambda run: [describe(run)])
        if len(texts) == 1:
            return next(iter(texts))
        return listed([f"{text} ({whose(holders)})" for text, holders in texts.items()])

    nodes = " or ".join(dict.fromkeys(str(group.runs[0].facts.nodes) for group in ranked))
    is_tuned = any(_tried(run) != _NOTHING for run in runs)
    sentences = [
        f"We ran {_names(runs)} with healmpi {each(_version)}.",
        *dict.fromkeys(_topology(run) for run in runs if is_own(run)),
        f"The data were {each(_data)}, divided among {nodes} nodes {_partition(runs[0])}.",
        *(f"In {group.variant}, one node had all data." for group in settings[0].references),
        f"Nodes trained the model {data_and_model(runs[0])[-1]} with {each(_training)}, "
        f"at a learning rate of {each(_rate)}.",
        f"A run took {each(_length)}.",
        _faults(groups),
        *_options(groups, whose),
        f"For each algorithm we tuned {each(_tried)}." if is_tuned else _NO_TUNING,
        _seeds(groups),
        metrics.scored_models(runs),
        "We give means over live nodes and seeds, with 95 % intervals over seeds (Student's t).",
        *caveats_on(runs),
    ]
    return " ".join(sentences)


def _names(runs: Iterable[Record]) -> str:
    return listed([*dict.fromkeys(map(name_of, runs))])


def _holders(
    groups: Sequence[Group], describe: Callable[[Record], Iterable[str]]
) -> dict[str, Labels]:
    """Return each text that describes a run, with the groups that have such a run."""
    labels: dict[str, set[str]] = {}
    for group in groups:
        for text in (text for run in group.one_of_each_seed for text in describe(run)):
            labels.setdefault(text, set()).add(group.label)
    return {text: frozenset(holders) for text, holders in labels.items()}


def _whose(groups: Sequence[Group], settings: Sequence[Setting], holders: Labels) -> str:
    """Name some groups: by their algorithms or settings if they are all of those, else one by one."""
    if len(holders) == len(groups):
        return "all runs"
    algorithms = by(groups, lambda group: name_of(group.runs[0]))
    variants = by(groups, lambda group: group.variant)
    of_settings = {f"runs with {setting.name}": setting.groups for setting in settings}
    for parts in algorithms, variants, of_settings:
        labels = {name: {group.label for group in part} for name, part in parts.items()}
        whole = [name for name in parts if labels[name] <= holders]
        if holders == {label for name in whole for label in labels[name]}:
            return listed(whole)
    return "; ".join(group.label for group in groups if group.label in holders)


def _options(groups: Sequence[Group], whose: Callable[[Labels], str]) -> list[str]:
    """Return sentences with the options that no other sentence gives, the most common first."""
    holders = _holders(groups, further_options)
    alike = by(holders, holders.get)
    sentences = [
        f"For {whose(labels)}, {listed(alike[labels])}."
        for labels in sorted(alike, key=len, reverse=True)
    ]
    return [*sentences, "All other options had their defaults."]


def _faults(groups: Sequence[Group]) -> str:
    faults = dict.fromkeys(group.scenario for group in groups if group.scenario != FAULT_FREE)
    if not faults:
        return "No fault was injected."
    return f"The faults were, with their times in cycles unless marked: {'; '.join(faults)}."


def _seeds(groups: Sequence[Group]) -> str:
    of_groups = {tuple(run.seed for run in group.one_of_each_seed) for group in groups}
    seeds = [str(seed) for seed in sorted(set().union(*of_groups))]
    who = "All algorithms used" if len(of_groups) == 1 else "Each algorithm used some of"
    return f"{who} the {'seeds' if seeds[1:] else 'seed'} {listed(seeds)}."


def _version(run: Record) -> str:
    return str(run.facts.provenance.get("healmpi", "of an unknown version"))


def _topology(run: Record) -> str:
    """The name of a shipped algorithm implies its topology, but that of a user's does not."""
    topology = run.config.get("topology.factory") or run.config.get("topology.name")
    return f"{name_of(run)} used the topology {topology}."


def _data(run: Record) -> str:
    name = data_and_model(run)[0]
    read = re.search(r"[\d,]+ samples of [^,;:]+", str(run.facts.provenance.get("data_read", "")))
    return f"{name} ({read[0]})" if read else name


def _partition(run: Record) -> str:
    name = run.config.get("partition.factory") or run.config.get("data.partition")
    options = {option: run.config.get(f"data.{option}") for option in ("alpha", "shards_per_node")}
    return (
        _PARTITIONS[name].format(**options) if name in _PARTITIONS else f"by the partition {name}"
    )


def _training(run: Record) -> str:
    config = run.config
    steps = config.get("learner.local_steps")
    local = (
        plural(steps, "step") if steps else plural(config.get("learner.local_epochs", 1), "epoch")
    )
    terms = [
        f"{name.replace('_', ' ')} {value}"
        for name in ("momentum", "weight_decay")
        if (value := config.get(f"learner.{name}"))
    ]
    optimizer = str(config.get("learner.optimizer")) + (f" ({', '.join(terms)})" if terms else "")
    return f"{optimizer}, batches of {config.get('learner.batch_size')} and {local} in each round"


def _rate(run: Record) -> str:
    schedule = run.config.get("learner.schedule", "constant")
    rate = str(run.config.get("learner.learning_rate"))
    return rate if schedule == "constant" else f"{rate} with the schedule {schedule}"


def _length(run: Record) -> str:
    config = run.config
    if config.get("run.seconds"):
        length = f"{config['run.seconds']:g} s"
    elif config.get("run.megabytes"):
        length = f"{config['run.megabytes']:g} MB of traffic"
    else:
        length = plural(config.get("run.cycles", len(run.series)), "cycle")
    most = "at most " if run.ends_at_goal else ""
    if config.get("clock.kind", "lockstep") == "lockstep":
        return f"{most}{length} in lockstep"
    time = "simulated" if run.simulated else "real"
    profiles = [
        f"the {section} profile {profile}"
        for section in ("network", "compute")
        if (profile := config.get(f"{section}.profile", "none")) != "none"
    ]
    return f"{most}{length} in {time} time" + (f" with {listed(profiles)}" if profiles else "")


def _tried(run: Record) -> str:
    tuning = run.suite.get("tuning", {})
    options = [
        f"{option} among {listed([*map(str, values)])}"
        for option, values in tuning.get("tried", {}).items()
    ]
    if not options:
        return _NOTHING
    seeds = extent(tuning.get("seeds") or [0])
    return f"{'; '.join(options)}, by {tuning.get('score')}, with the seed {seeds}"
