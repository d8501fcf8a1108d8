"""The section `heal` and the option `elevator.view_size` mean what they meant in 0.1.0."""

import copy

import pytest

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.settings import UsageError
from healmpi.suites import suite_file

EARLIER = """
[run]
nodes = 12
[elevator]
view_size = 6
hub_count = 3
[heal]
fanout = 2
weighting = "models"
"""
TODAY = [
    *("run.nodes=12", "topology.view_size=6", "elevator.hub_count=3"),
    *("rule.fanout=2", "rule.weighting=models"),
]
PAIRS = [("heal.fanout", "rule.fanout"), ("elevator.view_size", "topology.view_size")]


def value_of(config: Config, name: str) -> object:
    title, _, field = name.partition(".")
    return config.to_table()[title][field]


def test_a_file_with_the_earlier_names_is_the_same_configuration(tmp_path):
    (tmp_path / "a.toml").write_text(EARLIER)
    config = Config.load(str(tmp_path / "a.toml")).resolve()
    assert config == Config.load(None, TODAY).resolve()
    assert (config.topology.view_size, config.rule.fanout, config.heal.fanout) == (6, 2, 2)


def test_a_table_with_the_earlier_names_is_read_and_left_as_it_is():
    table = {"heal": {"fanout": 2}, "rule": {"delta_ticks": 4}, "elevator": {"view_size": 6}}
    before = copy.deepcopy(table)
    config = Config.from_table(table)
    assert (config.rule.fanout, config.rule.delta_ticks, config.topology.view_size) == (2, 4, 6)
    assert table == before


def test_an_earlier_name_takes_precedence_over_the_algorithm():
    assert Config.load(None, ["run.algorithm=heal+"]).rule.weighting != "hubs"
    config = Config.load(None, ["run.algorithm=heal+", "heal.weighting=hubs"])
    assert config.rule.weighting == "hubs"


@pytest.mark.parametrize(("old", "new"), PAIRS)
def test_set_takes_precedence_over_the_file_under_either_name(old, new, tmp_path):
    for in_file, after_set in ((old, new), (new, old)):
        (tmp_path / "a.toml").write_text(f"{in_file} = 2")
        assert value_of(Config.load(str(tmp_path / "a.toml"), [f"{after_set}=3"]), new) == 3


@pytest.mark.parametrize(("old", "new"), PAIRS)
def test_both_names_must_have_the_same_value(old, new, tmp_path, capsys):
    assert value_of(Config.load(None, [f"{old}=2", f"{new}=2"]), new) == 2
    (tmp_path / "a.toml").write_text(f"{new} = 3\n{old} = 2")
    for given in ([str(tmp_path / "a.toml")], ["--set", f"{old}=2", "--set", f"{new}=3"]):
        assert dispatch.main(["run", "--dry-run", *given]) == 2
        said = " ".join(capsys.readouterr().err.split())
        assert f"{old} = 2 is not allowed: it is an earlier name of {new}, which is 3" in said


@pytest.mark.parametrize("table", [{"heal": 1}, {"heal": {"fanout": 1}, "rule": 1}])
def test_a_section_must_be_a_table_under_either_name(table):
    with pytest.raises(UsageError, match="= 1 is not allowed: expected a table"):
        Config.from_table(table)


def test_a_suite_can_have_the_earlier_names_in_its_base_axes_and_overrides(tmp_path):
    (tmp_path / "s.toml").write_text("""
        [base]
        run.nodes = 12
        rule.fanout = 3
        heal.delta_ticks = 4
        elevator.view_size = 5
        [axes]
        "heal.fanout" = [1, 2]
        [axes.view.narrow]
        [axes.view.wide]
        topology.view_size = 9
    """)
    loaded = suite_file.load(str(tmp_path / "s.toml"), ["heal.weighting=models"])
    configs = {one.name: one.config for one in loaded.experiments}
    assert {name: (one.rule.fanout, one.topology.view_size) for name, one in configs.items()} == {
        "fanout1-narrow": (1, 5),
        "fanout1-wide": (1, 9),
        "fanout2-narrow": (2, 5),
        "fanout2-wide": (2, 9),
    }
    assert {(one.rule.delta_ticks, one.rule.weighting) for one in configs.values()} == {
        (4, "models")
    }
