"""Subclasses work with algorithms; options without effect and a second training are refused."""

import tomllib
from dataclasses import dataclass

import numpy as np
import pytest
from support.results.compare import assert_same
from support.runs.simulate import bits, simulate

from healmpi.algorithms.epidemic import Epidemic
from healmpi.algorithms.heal.client import Client
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.participation import participation_option
from healmpi.cli.dispatch import main
from healmpi.config.catalogue import ALGORITHMS, RULES, TOPOLOGIES
from healmpi.config.configuration import Config
from healmpi.engine.guard import RunFailed
from healmpi.node import NEVER, Rule, Train
from healmpi.settings import Section

TINY = ("data.dataset=synthetic", "data.samples=200", "model.name=logistic", "run.cycles=3")


def subclasses(algorithm: str, folder) -> list[str]:
    """Write unchanged subclasses of an algorithm's topology and rule. Returns the options for them."""
    named, path = ALGORITHMS[algorithm], folder / "same.py"
    kinds = {"Links": TOPOLOGIES[named.topology], "Round": RULES[named.rule]}
    path.write_text(
        "".join(
            f"from {kind.__module__} import {kind.__name__}\nclass {name}({kind.__name__}): ...\n"
            for name, kind in kinds.items()
        )
    )
    return [f"topology.factory={path}:Links", f"rule.factory={path}:Round"]


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_unchanged_subclasses_give_the_bits_of_each_algorithm(algorithm, tmp_path):
    shipped = [*TINY, f"run.algorithm={algorithm}"]
    custom = [*shipped, *subclasses(algorithm, tmp_path)]
    assert_same(bits(custom), bits(shipped), algorithm)
    resolved = Config.load(None, custom).resolve()
    assert Config.from_table(tomllib.loads(resolved.to_toml())).resolve() == resolved


@pytest.mark.parametrize("algorithm", ["heal+", "gossip", "adpsgd", "noloco"])
def test_subclasses_train_once_a_cycle_on_slow_and_absent_machines(algorithm, tmp_path):
    slow = "clock.kind=virtual", "network.profile=phones", "compute.profile=phones"
    shipped = [*TINY, *slow, "compute.availability=markov", "run.cycles=12"]
    shipped.append(f"run.algorithm={algorithm}")
    assert_same(bits([*shipped, *subclasses(algorithm, tmp_path)]), bits(shipped), algorithm)


def test_the_options_of_a_subclass_take_precedence_over_its_algorithm(tmp_path):
    options = ["run.algorithm=heal+", "rule.options.weighting=samples"]
    chosen = Config.load(None, [*options, *subclasses("heal+", tmp_path)]).resolve().chosen
    assert (chosen.rule_settings.weighting, chosen.rule_settings.hubs_train) == ("samples", True)


def test_an_attack_finds_the_option_that_it_needs_in_a_subclass(tmp_path):
    attack = "faults.byzantine_fraction=0.2", "faults.byzantine_behaviour=split"
    options = [*attack, *subclasses("heal", tmp_path), "rule.options.confirm_commits=true"]
    assert Config.load(None, options).resolve().chosen.rule_settings.confirm_commits


# Options that a rule never uses.


class Alone(Rule):
    kinds, asynchronous, keeps_record = (), True, False

    def begin(self, tick, cycle):
        return [Train(self.model)]

    def trained(self, event):
        self.model = event.model
        return []


class WithNumpy(Alone):
    def trained(self, event):
        mean = np.average([self.model, event.model], axis=0)
        self.model = self.average.combine([mean], [1.0])
        return []


class Replaced(Epidemic):
    def alarm(self, tick):
        self.wake = NEVER
        return []


class Extended(Epidemic):
    def alarm(self, tick):
        return super().alarm(tick)


class TrustingClient(Client):
    def _averaged(self, vectors):
        return vectors[0], (0,)


class Trusting(Heal):
    client_class = TrustingClient


class SameHeal(Heal):
    pass


def merge(rule, models):
    return rule.average(models)


class WithHelper(Alone):
    def trained(self, event):
        self.model = merge(self, [self.model, event.model])
        return []


class Everybody(Alone):
    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        participation: float = participation_option()


class Some(Everybody):
    def begin(self, tick, cycle):
        return [Train(self.model)] if self.takes_part(cycle) else []


class OwnDraw(Everybody):
    def __init__(self, setup):
        super().__init__(setup)
        self.share = setup.settings.participation


class Late(Alone):
    def begin(self, tick, cycle):
        if cycle == 300:
            self.model = self.average([self.model])
        return []


class AfterRestart(Alone):
    @classmethod
    def most_averaged(cls, settings, topology, senders):
        return {"average": 5}

    def adopt(self, model, number):
        self.model = self.average([self.model, model])


class ByName(Alone):
    def __init__(self, setup):
        super().__init__(setup)
        self.heads = [name for name in setup.parameters if name.endswith("weight")]

    def trained(self, event):
        if self.heads:
            self.model = self.average([self.model, event.model])
        return []


def dry_run(rule: str, *options: str) -> int:
    options = (*TINY, f"rule.factory=test_custom_rules:{rule}", *options)
    return main(["run", "--dry-run", *(f"--set={one}" for one in options)])


@pytest.mark.parametrize(
    ("rule", "option"),
    [
        ("Alone", "rule.average=median"),
        ("WithNumpy", "rule.average=median"),
        ("Replaced", "rule.average=median"),
        ("Trusting", "rule.client_average=healmpi.algorithms.averages.mean:Mean"),
        ("WithHelper", "rule.hub_average=median"),
        ("Everybody", "rule.options.participation=0.5"),
        ("Alone", "rule.fanout=3"),
        ("Alone", "rule.outer=nesterov"),
    ],
)
def test_an_option_that_a_rule_never_uses_is_refused(rule, option, capsys):
    assert dry_run(rule, option) == 2
    said = capsys.readouterr().err
    assert f"{option.partition('=')[0]} = " in said and "has no effect" in said


@pytest.mark.parametrize(
    ("rule", "option"),
    [
        ("WithHelper", "rule.average=median"),
        ("Extended", "rule.average=median"),
        ("Trusting", "rule.hub_average=healmpi.algorithms.averages.mean:Mean"),
        ("SameHeal", "rule.client_average=healmpi.algorithms.averages.mean:Mean"),
        ("SameHeal", "rule.options.participation=0.5"),
        ("Some", "rule.options.participation=0.5"),
        ("OwnDraw", "rule.options.participation=0.5"),
        ("AfterRestart", "rule.average=median"),
        ("Alone", "run.algorithm=heal+"),
    ],
)
def test_options_that_a_rule_uses_or_an_algorithm_sets_are_accepted(rule, option, capsys):
    assert dry_run(rule, option) == 0
    assert "may have no effect" not in capsys.readouterr().err


@pytest.mark.parametrize(("cycles", "code"), [(299, 2), (300, 0)])
def test_the_trial_is_as_long_as_the_run(cycles, code):
    assert dry_run("Late", "rule.average=median", f"run.cycles={cycles}") == code


def test_an_unused_option_is_refused_in_simulated_time_too():
    assert dry_run("Alone", "rule.average=median", "clock.kind=simulated") == 2
    assert dry_run("WithHelper", "rule.average=median", "clock.kind=simulated") == 0


def test_a_rule_that_cannot_play_the_trial_only_gets_a_note(capsys):
    assert dry_run("ByName", "rule.average=median") == 0
    assert "rule.average may have no effect" in capsys.readouterr().err


def test_runs_and_suites_refuse_an_unused_average_before_they_start(tmp_path, capsys):
    options = [f"--set={one}" for one in (*TINY, "rule.factory=test_custom_rules:Alone")]
    options.append("--set=rule.average=median")
    (tmp_path / "suite.toml").write_text("[base.run]\nnodes = 8\n[axes]\nseed = [1]\n")
    assert main(["run", "-o", str(tmp_path / "out.h5"), *options]) == 2
    assert main(["suite", str(tmp_path / "suite.toml"), "-o", str(tmp_path / "out"), *options]) == 2
    assert capsys.readouterr().err.count("never uses self.average") == 2


# A second training.


class Again(Alone):
    def trained(self, event):
        return [Train(event.model)]


class Both(Alone):
    def begin(self, tick, cycle):
        return [Train(self.model), Train(self.model)]


class Impatient(Alone):
    def begin(self, tick, cycle):
        self.wake = tick + 1_500_000
        return [Train(self.model)]

    def alarm(self, tick):
        self.wake = NEVER
        return [Train(self.model)]


@pytest.mark.parametrize("rule", ["Again", "Both"])
@pytest.mark.parametrize("clock", ["lockstep", "virtual", "realtime"])
def test_a_second_training_in_a_cycle_ends_the_run(rule, clock):
    options = [*TINY, "run.algorithm=ring", f"rule.factory=test_custom_rules:{rule}"]
    options += [f"clock.kind={clock}", "run.cycles=1000"]
    options += [] if clock == "lockstep" else ["clock.period_s=0.5"]
    with pytest.raises(RunFailed, match="returns Train for the second time in cycle"):
        simulate(*options)


def test_a_training_during_that_of_an_earlier_cycle_ends_the_run():
    slow = "clock.kind=virtual", "clock.period_s=1", "compute.profile=uniform"
    rule = "run.algorithm=ring", "rule.factory=test_custom_rules:Impatient"
    with pytest.raises(RunFailed, match="in cycle 2 while it is still training"):
        simulate(*TINY, *slow, *rule, "compute.sample_ms=1000")
