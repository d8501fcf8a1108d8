"""A paragraph for a paper on how the runs of a task were made. All facts come from their files."""

import re
from collections.abc import Callable, Iterable, Sequence

from healmpi_analysis import metrics
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.formatting import extent, listed, plural
from healmpi_analysis.groups import Group, data_and_model, is_own, name_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.study.settings import Setting

_PARTITIONS = {
    "iid": "at random",
    "dirichlet": "by a Dirichlet distribution of labels (alpha = {alpha})",
    "shards": "in {shards_per_node} shards of sorted labels each",
    "natural": "by their owners",
}


def paragraph(settings: Sequence[Setting]) -> str:
    """Describe data, training, faults, seeds, tuning and version. settings: those of one task."""
    groups = [group for setting in settings for group in setting.groups]
    runs = [run for group in groups for run in group.one_of_each_seed]
    sentences = [
        f"We ran {_names(runs)} with healmpi {_each(runs, _version)}.",
        *dict.fromkeys(_topology(run) for run in runs if is_own(run)),
        f"The data were {_each(runs, _data)}, divided among {_each(runs, _nodes)} nodes "
        f"{_partition(runs[0])}.",
        f"Nodes trained the model {data_and_model(runs[0])[-1]} with {_each(runs, _training)}, "
        f"at a learning rate of {_each(runs, _rate)}.",
        f"A run took {_each(runs, _length)}.",
        _faults(groups),
        _tuning(runs),
        _seeds(groups),
        metrics.scored_models(runs),
        "We give means over live nodes and seeds, with 95 % intervals over seeds (Student's t).",
        *caveats_on(runs),
    ]
    return " ".join(sentences)


def _names(runs: Iterable[Record]) -> str:
    return listed([*dict.fromkeys(map(name_of, runs))])


def _each(runs: Sequence[Record], describe: Callable[[Record], str]) -> str:
    """The text that all runs have, or each text with the algorithms that have it."""
    texts = by(runs, describe)
    if len({_names(alike) for alike in texts.values()}) == 1:
        return " or ".join(texts)
    return listed([f"{text} ({_names(alike)})" for text, alike in texts.items()])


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


def _nodes(run: Record) -> str:
    return str(run.facts.nodes)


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
    momentum = config.get("learner.momentum")
    optimizer = str(config.get("learner.optimizer")) + (
        f" (momentum {momentum})" if momentum else ""
    )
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


def _tuning(runs: Sequence[Record]) -> str:
    def tried(run: Record) -> str:
        tuning = run.suite.get("tuning", {})
        options = [
            f"{option} among {listed([*map(str, values)])}"
            for option, values in tuning.get("tried", {}).items()
        ]
        if not options:
            return "nothing"
        seeds = extent(tuning.get("seeds") or [0])
        return f"{'; '.join(options)}, by {tuning.get('score')}, with the seed {seeds}"

    if all(tried(run) == "nothing" for run in runs):
        return "The files record no tuning."
    return f"For each algorithm we tuned {_each(runs, tried)}."
