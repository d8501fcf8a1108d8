"""An option changes a run, is refused, or gets a note. What the notes claim is tried on tiny runs."""

from __future__ import annotations

import dataclasses
import functools
import itertools
import logging
from collections import defaultdict
from collections.abc import Iterator

import numpy as np
import pytest
from support.launch import healmpi, sets
from support.runs import drawn
from support.runs.simulate import bits

from healmpi import Experiment, Suite
from healmpi.config.catalogue import ALGORITHMS, RULES
from healmpi.config.configuration import Config
from healmpi.config.effects.needs import OPTIONS, STATED, declared, needs_of
from healmpi.config.effects.notes import notes_on, unmet_conditions
from healmpi.config.identity import decides
from healmpi.config.sections import SECTIONS
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.boundary import TABLES as TRAFFIC
from healmpi.faults.plan import FaultEvent
from healmpi.job.ranks import Refused
from healmpi.peer.options import plan_of
from healmpi.settings import RESULTS, UsageError, field_names, toml_value

TINY = (
    *("run.cycles=4", "data.dataset=synthetic", "data.samples=160", "data.features=3"),
    *("model.name=logistic", "learner.batch_size=8"),
)
TIMED = "clock.kind=virtual", "network.profile=uniform", "compute.profile=phones"


def resolved(*options: str) -> Config:
    return Config.load(None, options).resolve()


def notes(*options: str) -> list[str]:
    return notes_on([resolved(*options)])


@functools.cache
def outcome(*options: str) -> dict[str, bytes]:
    """All that a tiny run computes. Traffic is summed over the kinds, of which some may be unused."""
    columns = bits([*TINY, *options])
    columns |= {name: columns[name].sum(axis=2) for name in TRAFFIC}
    return {name: values.tobytes() for name, values in columns.items()}


# Each option says when it applies.


def test_each_option_says_when_it_applies():
    known = {*OPTIONS, *(f"faults.plan.{name}" for name in field_names(FaultEvent))}
    assert known == STATED.keys() | declared().keys(), "list it in config/effects/needs.py"


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_an_algorithm_without_further_options_gets_no_note(algorithm):
    assert notes(f"run.algorithm={algorithm}") == []


@pytest.mark.parametrize("rule", RULES)
def test_the_rules_to_which_a_codec_applies_are_those_that_accept_one(rule):
    topology = next(
        algorithm.topology for algorithm in ALGORITHMS.values() if algorithm.rule == rule
    )
    options = "run.algorithm=custom", f"rule.name={rule}", f"topology.name={topology}"
    (need,) = needs_of("rule.codec")
    if rule in need.values:
        assert notes(*options, "rule.codec=int8") == []
    else:
        with pytest.raises(UsageError, match=r"rule\.codec = 'int8'"):
            resolved(*options, "rule.codec=int8")


# All options, in tiny runs.

VALUES = {
    "run.algorithm": "gossip",
    "data.partition": "dirichlet",
    "model.pretrained": "some/model",
    "model.trainable": ["head"],
    "learner.weight_decay": 0.5,
    "learner.clip_norm": 0.01,
    "learner.warmup": 3,
    "topology.view_size": 3,
    "topology.degree": 4,
    "rule.fanout": 2,
    "rule.average": "median",
    "rule.hub_average": "median",
    "rule.client_average": "median",
    "elevator.hub_count": 3,
    "faults.crash_cycle": 3,
    "faults.byzantine_behaviour": "sign_flip",
    "network.profile": "aws",
    "compute.profile": "stragglers",
}
"""Values to try, where `other_value` would not find a telling one."""

NOT_TRIED = (
    *("data.dataset", "model.name", "task.name", "clock.kind"),  # They choose what the others do.
    *("learner.device", "learner.kind", "ledger.kind"),  # They need more, or give the same bits.
)


def other_value(option: str, base: Config) -> object:
    """A value to try. None for names of files, and for most options that `base` sets itself."""
    title, name = option.split(".")
    (field,) = (field for field in dataclasses.fields(SECTIONS[title]) if field.name == name)
    value = getattr(base.chosen.given[title], name)
    if option in VALUES:
        return None if VALUES[option] == value else VALUES[option]
    if getattr(SECTIONS[title](), name) != value:
        return None
    if isinstance(value, bool):
        return not value
    if isinstance(value, str):
        others = [choice for choice in field.metadata.get("choices", ()) if choice != value]
        return next((choice for choice in others if choice != "auto"), None)
    if isinstance(value, int):
        return value + 1 if value < 3 else value // 2
    if isinstance(value, float):
        return value / 2 or 0.25
    return [1] if isinstance(value, tuple) and "low" in field.metadata else None


def accepted(base: tuple[str, ...]) -> Iterator[tuple[str, bool]]:
    """For each option that resolves with another value: its override, and whether it adds a note."""
    plain = resolved(*TINY, *base)
    for option in OPTIONS:
        value = None if option in NOT_TRIED else other_value(option, plain)
        if value is None or decides(option) != RESULTS:
            continue
        override = f"{option}={toml_value(value)}"
        try:
            config = resolved(*TINY, *base, override)
        except UsageError, Refused:
            continue
        yield override, unmet_conditions(config).get(option) is not None


def changes_run(base: tuple[str, ...], *overrides: str) -> bool | None:
    """Whether these overrides change the run. None if they are refused."""
    try:
        return outcome(*base, *overrides) != outcome(*base)
    except UsageError, Refused:
        return None


def idle_together(base: tuple[str, ...], overrides: list[str]) -> set[str]:
    """Try several overrides in each run, and return those whose run keeps all its bits.

    Options of one section could undo each other, so they never share a run.
    """
    by_section = defaultdict(list)
    for override in overrides:
        by_section[override.partition(".")[0]].append(override)
    idle = set()
    for row in itertools.zip_longest(*by_section.values()):
        group = [override for override in row if override]
        if changes_run(base, *group) is False:
            idle.update(group)
    return idle


def trials(base: tuple[str, ...]) -> Iterator[tuple[str, bool, bool]]:
    """For each option that is accepted: whether it adds a note, and whether it changes the run."""
    candidates = list(accepted(base))
    idle = idle_together(base, [override for override, is_noted in candidates if is_noted])
    for override, is_noted in candidates:
        is_changed = False if override in idle else changes_run(base, override)
        if is_changed is not None:
            yield override.partition("=")[0], is_noted, is_changed


ELEVATOR_AT_REST = ("backward_limit", "backward_age", "confirms_hubs", "counts_itself", "misses")

BASES = {
    "allreduce": (("run.algorithm=allreduce",), ()),
    "heal": (
        ("run.algorithm=heal",),
        tuple(f"elevator.{name}" for name in ELEVATOR_AT_REST),
    ),
    "fedavg-sgd": (("run.algorithm=fedavg", "learner.optimizer=sgd", "learner.local_steps=3"), ()),
    "diloco": (("run.algorithm=diloco", "rule.hub_exchange=p2p"), ("rule.outer_memory",)),
    "gossip-timed": (("run.algorithm=gossip", *TIMED, "network.model_mb=1"), ("topology.heals",)),
    "overlay-only": (
        ("run.algorithm=elevator",),
        tuple(f"elevator.{name}" for name in ELEVATOR_AT_REST),
    ),
}
"""Options of a run, and those that would have an effect on it if it were larger or had faults."""


@pytest.mark.parametrize(("base", "dormant"), BASES.values(), ids=BASES)
def test_an_option_either_changes_the_bits_of_a_run_or_gets_a_note(base, dormant):
    tried = list(trials(base))
    assert len(tried) > 100
    assert [option for option, is_noted, is_changed in tried if is_noted and is_changed] == []
    silent = {option for option, is_noted, is_changed in tried if not is_noted and not is_changed}
    assert silent == set(dormant)


@pytest.mark.parametrize(
    ("options", "note"),
    [
        (
            ["data.alpha=0.1"],
            "data.alpha has no effect: it applies only to runs with data.partition = 'dirichlet'",
        ),
        (
            ["faults.churn_first_cycle=2", "faults.churn_last_cycle=3"],
            "faults.churn_first_cycle and faults.churn_last_cycle have no effect: they apply only "
            "to runs with faults.churn_fraction",
        ),
        (
            ["run.megabytes=1", "run.cycles=5"],
            "run.cycles has no effect: it applies only to runs without run.seconds or run.megabytes",
        ),
        (
            ["run.algorithm=diloco", "rule.outer_tau=0.1"],
            "rule.outer_tau has no effect: it applies only to runs with rule.outer = 'adam' or 'yogi'",
        ),
        (
            ["elevator.lift_cycle=31"],
            "elevator.lift_cycle has no effect: it applies only to runs that reach this cycle",
        ),
    ],
)
def test_a_note_names_the_option_and_what_it_needs(options, note):
    assert notes(*options) == [note]


@pytest.mark.parametrize(
    "options",
    [
        ["data.alpha=0.1", "data.partition=dirichlet"],
        ["rule.hub_average=krum", "rule.tolerated=0", "run.nodes=20"],
        ["run.algorithm=gasloc", "rule.outer_rate=0.3"],
        ["run.algorithm=heal-diloco", "rule.outer=none"],
        [
            "rule.newcomers_ask=true",
            "faults.plan=[{kind='churn', fraction=0.5}]",
            "faults.churn_ids=new",
        ],
        ["faults.crash_mtbf_s=1", "faults.crash_restart_after=1", "clock.kind=virtual"],
    ],
)
def test_an_option_that_applies_gets_no_note(options):
    assert notes(*options) == []


# Faults.


def training_of(*options: str) -> list[bytes]:
    """What a fault can change, without the record of the fault itself."""
    columns = outcome(*options)
    return [columns[name] for name in ("models", "views", *TRAFFIC)]


@pytest.mark.parametrize(
    ("algorithm", "fault", "reason"),
    [
        ("heal", "fraction=0.05", "this share of 8 nodes is rounded to none"),
        ("gossip", "hubs='all'", "the topology 'newscast' has no hubs or servers"),
        ("central", "nodes=[0]", "faults hit no node of the topology 'single'"),
        (
            "ring",
            "kind='byzantine', nodes=[1], behaviour='scale', when='as_hub'",
            "the topology 'ring' has no hubs or servers",
        ),
    ],
)
def test_a_fault_without_victims_gets_a_note(algorithm, fault, reason):
    base = f"run.algorithm={algorithm}"
    plan = f"faults.plan=[{{cycle=2, {fault}}}]"
    (note,) = notes(base, plan)
    assert note.endswith(f"has no effect on {algorithm}: {reason}")
    assert training_of(base, plan) == training_of(base)


def test_a_fault_whose_share_is_rounded_up_to_one_node_gets_no_note():
    """Of 8 nodes, 7 % are 0.56 nodes, and 6 % are 0.48."""
    assert notes("run.nodes=8", "faults.plan=[{cycle=2, fraction=0.07}]") == []
    (note,) = notes("run.nodes=8", "faults.plan=[{cycle=2, fraction=0.06}]")
    assert note.endswith("this share of 8 nodes is rounded to none")


ROUND_PER_CYCLE = "clock.kind=virtual", "network.profile=lan", "clock.period_s=1"
"""Simulated time in which the short runs below complete enough rounds."""

ATTACKED = {
    "heal": {"split"},
    "fedavg": set(),
    "gaia": {"everywhere", "split"},
    "fedasync": set(),
    **{name: set() for name in ("ring", "allreduce", "noloco", "sgp")},
    **{name: {"promote"} for name in ("gossip", "adpsgd")},
}
"""Algorithms, and the behaviours that would alter something in a larger run, or with other options."""


@pytest.mark.parametrize(
    ("algorithm", "clock"),
    [*drawn.covering(ATTACKED, [(), ROUND_PER_CYCLE]), ("heal", ROUND_PER_CYCLE)],
)
def test_attackers_either_change_a_run_or_get_a_note(algorithm, clock):
    silent = set()
    for behaviour in BEHAVIOURS:
        base = f"run.algorithm={algorithm}", "run.cycles=6", *clock
        if behaviour == "split":
            base = *base, "rule.confirm_commits=true"
        attack = "faults.byzantine_nodes=[0,1,2,3,4,5]", f"faults.byzantine_behaviour={behaviour}"
        try:
            said = notes(*TINY, *base, *attack)
        except UsageError:
            continue
        is_noted = any(behaviour in note and "it alters only" in note for note in said)
        is_changed = training_of(*base, *attack) != training_of(*base)
        assert not (is_noted and is_changed), behaviour
        if not is_noted and not is_changed:
            silent.add(behaviour)
    assert silent <= ATTACKED[algorithm]


# Where notes appear.

ON_ALPHA = "healmpi: note: data.alpha has no effect"
ON_TAU = "healmpi: note: rule.outer_tau has no effect"


@pytest.mark.parametrize("how", [["--dry-run"], ["-o", "out.h5"]], ids=["dry run", "run"])
def test_the_command_prints_a_note_once_and_goes_on(how, tmp_path):
    done = healmpi("run", *sets(*TINY, "rule.outer_tau=0.1"), *how, cwd=tmp_path)
    assert done.code == 0 and done.err.count(ON_TAU) == 1


def test_an_experiment_notes_a_test_fraction_beside_test_data(capsys):
    samples = np.arange(80, dtype=np.float32).reshape(40, 2), np.arange(40) % 2
    options = {"run.cycles": 1, "model.name": "logistic", "data.test_fraction": 0.5}
    Experiment(options, train=samples).run(progress=False)
    assert "no effect" not in capsys.readouterr().err
    Experiment(options, train=samples, test=(samples[0] + 0.5, samples[1])).run(progress=False)
    assert "healmpi: note: data.test_fraction has no effect" in capsys.readouterr().err


def test_a_suite_notes_what_no_experiment_uses_and_each_algorithm_that_a_fault_spares(capsys):
    base = {
        "run.nodes": 8,
        "run.cycles": 1,
        "data.dataset": "synthetic",
        "data.samples": 100,
        "data.alpha": 0.1,
    }
    base |= {"elevator.hub_count": 1, "faults.crash_hubs": "all", "faults.crash_cycle": 1}
    axes = {"algorithm": ["gossip", "heal"], "seed": [1, 2]}
    Suite({"base": base, "axes": axes}).run(progress=False)
    on_alpha, on_fault = (line for line in capsys.readouterr().err.splitlines() if "effect" in line)
    assert on_alpha.startswith(ON_ALPHA)
    assert "'all hubs crash at 1' has no effect on gossip" in on_fault


def test_a_peer_logs_the_note(caplog):
    with caplog.at_level(logging.WARNING):
        plan_of({"rule": {"outer_rate": 0.3, "outer": "nesterov"}}, None)
        plan_of({"rule": {"outer_rate": 0.3, "outer": "none"}}, None)
    assert [message.partition(":")[0] for message in caplog.messages] == [
        "rule.outer_rate has no effect"
    ]
