"""A subclass of a shipped topology or rule takes the inherited options from their usual sections."""

import json
import random
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

import h5py
import healmpi_analysis
import pytest
from healmpi_analysis.records import read_record
from healmpi_analysis.study.options import further_options
from support.launch import sets
from support.results.compare import assert_same, tables
from support.runs.simulate import bits, execute, until

from healmpi.algorithms.gossip import Gossip
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import HealSettings
from healmpi.cli.dispatch import main
from healmpi.config import continuation
from healmpi.config.configuration import Config
from healmpi.config.effects.notes import notes_on
from healmpi.files import stored_options
from healmpi.overlay.elevator.topology import Elevator
from healmpi.overlay.static import Chord
from healmpi.peer.options import read_plan
from healmpi.settings import UsageError, defaults_of, option, table_of

TINY = ("data.dataset=synthetic", "data.samples=240", "model.name=logistic", "run.nodes=12")


class SameHeal(Heal):
    pass


class SameElevator(Elevator):
    pass


class SameGossip(Gossip):
    pass


class SameChord(Chord):
    pass


@dataclass(frozen=True, slots=True)
class WiderSettings(HealSettings):
    fanout: int = option(2, "Hubs that a client sends to.", low=1)
    weighting: str = option("samples", "How models are weighted.")
    pull: float = option(0.5, "A further option.")


class Wider(Heal):
    Settings = WiderSettings


@dataclass(frozen=True, slots=True)
class FewHubsSettings(Elevator.Settings):
    title: ClassVar[str] = "topology"
    hub_count: int = option(2, "Number of hubs.", low=1)


class FewHubs(Elevator):
    Settings = FewHubsSettings


def rule(kind: type) -> str:
    return f"rule.factory={__name__}:{kind.__name__}"


def topology(kind: type) -> str:
    return f"topology.factory={__name__}:{kind.__name__}"


VARIANT = rule(SameHeal), topology(SameElevator)


def resolved(*options: str) -> Config:
    return Config.load(None, [*TINY, *options]).resolve()


def drawn_options(seed: int, clock: str) -> list[str]:
    values = {
        "topology.view_size": [5, 8],
        "elevator.hub_count": [2, 3],
        "elevator.counts_itself": [False, True],
        "elevator.backward_contacts": ["neighbours"],
        "rule.fanout": [1, 2],
        "rule.weighting": ["hubs", "models", "samples"],
        "rule.hubs_train": [False, True],
        "rule.hub_exchange": ["p2p"],
        "rule.participation": [0.5],
        "rule.outer": ["nesterov"],
        "rule.codec": ["int8"],
        "rule.quorum": [0.5],
        "rule.trains_on": [False, True],
        "faults.crash_fraction": [0.2],
    }
    rng = random.Random(f"{seed} {clock}")
    names = rng.sample(sorted(values), 7)
    return [f"{name}={json.dumps(rng.choice(values[name]))}" for name in names]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("clock", ["lockstep", "simulated"])
@pytest.mark.parametrize("algorithm", ["heal", "heal+"])
def test_empty_subclasses_give_the_bits_and_options_of_the_shipped_classes(algorithm, clock, seed):
    options = [f"run.algorithm={algorithm}", f"clock.kind={clock}", *drawn_options(seed, clock)]
    options += ["run.cycles=6", "faults.crash_cycle=4"]
    if clock == "simulated":
        options += ["network.profile=homes", "compute.profile=phones"]
    assert_same(bits([*TINY, *options, *VARIANT]), bits([*TINY, *options]), str(options))

    shipped, variant = resolved(*options), resolved(*options, *VARIANT)
    differing = variant.identity({}).differing(shipped.identity({}))
    names = {"run.algorithm", "rule.name", "rule.factory", "topology.name", "topology.factory"}
    assert differing.keys() == names
    assert variant.unused == shipped.unused - {"rule.options", "topology.options"}


def test_other_shipped_classes_pass_on_their_options_too():
    chosen = resolved(
        rule(SameGossip), topology(SameChord), "rule.fanout=3", "topology.fingers=2"
    ).chosen
    assert (chosen.rule_settings.fanout, chosen.topology.settings.fingers) == (3, 2)


@pytest.mark.parametrize(
    ("options", "fanout", "weighting"),
    [
        ([], 2, "samples"),
        (["run.algorithm=heal+"], 2, "models"),
        (["run.algorithm=heal+", "rule.weighting=samples", "rule.fanout=3"], 3, "samples"),
        ([f"rule.weighting={defaults_of(HealSettings)['weighting']}"], 2, "hubs"),
        (["rule.options.weighting=hubs"], 2, "hubs"),
        (["run.algorithm=heal+", "rule.options.weighting=mine"], 2, "mine"),
    ],
)
def test_a_redeclared_default_holds_unless_the_option_is_set(options, fanout, weighting):
    config = resolved(rule(Wider), "elevator.hub_count=3", "rule.options.pull=0.25", *options)
    printed = Config.from_table(tomllib.loads(config.to_toml()))
    for same in (config, config.resolve(), printed.resolve(), config.with_defaults({})):
        settings = same.chosen.rule_settings
        assert (settings.fanout, settings.weighting, settings.pull) == (fanout, weighting, 0.25)
        assert same.hash() == config.hash()
    only_of_subclass = {"weighting": "mine"} if weighting == "mine" else {}
    assert config.rule.options == {"pull": 0.25} | only_of_subclass


def test_an_option_keeps_its_section_if_the_subclass_has_another_title():
    assert resolved(topology(FewHubs)).elevator.hub_count == 2
    assert resolved(topology(FewHubs), "elevator.hub_count=4").hubs_wanted == 4
    with pytest.raises(UsageError, match=r"^elevator\.hub_count = 0 is not allowed: at least 1"):
        resolved(topology(FewHubs), "elevator.hub_count=0")


def test_both_places_give_the_same_run_and_must_agree():
    usual = resolved(*VARIANT, "elevator.hub_count=3")
    assert resolved(*VARIANT, "topology.options.hub_count=3").hash() == usual.hash()
    both = *VARIANT, "topology.options.hub_count=3"
    assert resolved(*both, "elevator.hub_count=3").hash() == usual.hash()
    with pytest.raises(
        UsageError, match=r"options\.hub_count = 3 .* elevator\.hub_count sets it to 4"
    ):
        resolved(*both, "elevator.hub_count=4")
    with pytest.raises(UsageError, match=r"options\.hubs_train = True .* sets it to False"):
        resolved(*VARIANT, "rule.options.hubs_train=true", "rule.hubs_train=false")


@pytest.mark.parametrize("name", ["rule.quorum", "rule.options.quorum"])
def test_a_subclass_gets_the_notes_of_the_shipped_class(name):
    notes = notes_on([resolved("rule.fanout=2", "rule.quorum=0.5", "rule.merge=age")])
    assert len(notes) == 2
    assert notes_on([resolved(*VARIANT, "rule.fanout=2", f"{name}=0.5", "rule.merge=age")]) == notes


# Stored runs.


@pytest.fixture
def inside(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def as_in_release_0_6(config: Config) -> dict:
    """The stored table of that release: all options of a subclass are in its `options`."""
    table = config.to_table()
    defaults = Config().to_table()
    for title in ("rule", "topology"):
        choice = config.chosen.choices[title]
        table[title]["options"] = table_of(choice.settings)
        for field, usual in choice.inherited.items():
            section = usual.partition(".")[0]
            table[section][field] = defaults[section][field]
    return table


STORED = (*TINY, *VARIANT, "run.algorithm=heal+", "elevator.hub_count=3", "rule.fanout=2")


def test_a_run_that_has_stored_all_in_options_resumes_is_rebuilt_and_joins_its_group(inside):
    options = [*STORED, "run.cycles=4", "results.save_models=true"]
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr(Config, "stored_table", as_in_release_0_6)
        execute(options, Path("earlier.h5"))
        until(options, Path("stopped.h5"), 2)
    with h5py.File("earlier.h5") as file:
        stored = stored_options.of_file(file)
    assert stored["topology"]["options"]["hub_count"] == 3

    rebuilt = continuation.resolved(stored, None)  # as replay and export-model do
    assert rebuilt.hash() == resolved(*options).hash()
    assert main(["run", *sets(*options, "rule.fanout=1"), "--resume", "-o", "stopped.h5"]) == 2
    assert main(["run", *sets(*options), "--resume", "-o", "stopped.h5"]) == 0
    assert_same(tables(Path("stopped.h5")), tables(Path("earlier.h5")), "resumed")

    Path("stopped.h5").unlink()
    execute([*options, "run.seed=2"], Path("today.h5"))
    assert healmpi_analysis.runs(".").groupby("label").size().tolist() == [2]


def test_the_methods_text_has_what_the_algorithm_and_the_subclass_have_set(tmp_path):
    options = [*TINY, rule(Wider), "run.algorithm=heal+", "run.cycles=2", "elevator.hub_count=3"]
    told = further_options(read_record(execute(options, tmp_path / "a.h5")))
    assert {"rule.fanout = 2", "rule.hubs_train = true", "rule.options.pull = 0.5"} <= {*told}


SUITE = f"""
[base]
run = {{ nodes = 12, cycles = 3 }}
data = {{ dataset = "synthetic", samples = 240 }}
rule = {{ fanout = 2 }}
[axes]
"elevator.hub_count" = [2, 3]
[axes.algorithm.heal]
run.algorithm = "heal"
[axes.algorithm.ours]
rule.factory = "{__name__}:SameHeal"
topology.factory = "{__name__}:SameElevator"
"""


def test_a_suite_sweeps_the_hubs_of_heal_and_of_its_variant(inside):
    Path("suite.toml").write_text(SUITE)
    assert main(["suite", "suite.toml", "-o", "out"]) == 0
    hubs = {
        run.label: read_record(Path(run.path)).facts.hub_count
        for run in healmpi_analysis.runs("out").itertuples()
    }
    assert hubs == {
        f"{name} hub_count={count}": count for name in ("heal", "ours") for count in (2, 3)
    }


# Peers.

PUBLISHED = {"run.algorithm": "heal", "rule.fanout": 2, "elevator.hub_count": 3}


def test_subclasses_in_a_peer_have_the_options_of_the_shipped_classes():
    shipped = read_plan(PUBLISHED).config.chosen
    plan = read_plan(PUBLISHED | {"rule.factory": SameHeal, "topology.factory": SameElevator})
    assert plan.streamed is None, "the streamed round would not call the methods of the subclass"
    assert plan.config.chosen.rule_settings == shipped.rule_settings
    assert plan.config.chosen.topology.settings == shipped.topology.settings


def test_the_defaults_of_a_peer_do_not_contradict_the_options_of_a_subclass():
    options = {"rule.factory": SameHeal, "rule.options": {"keeps_answers": True}}
    assert read_plan(PUBLISHED | options).config.rule.keeps_answers


@pytest.mark.parametrize("name", ["rule.participation", "rule.options.participation"])
def test_a_peer_refuses_for_a_subclass_what_it_refuses_for_heal(name):
    with pytest.raises(UsageError, match=f"{name} = 0.5 .* all peers take part"):
        read_plan(PUBLISHED | {"rule.factory": SameHeal, name: 0.5})
