"""Configurations are checked with clear messages, written in full, and read back unchanged."""

import json
import re
import tomllib
from dataclasses import fields
from itertools import pairwise

import pytest

from healmpi.config.configuration import Config
from healmpi.config.identity import MAY_CHANGE, Identity, decides
from healmpi.config.sections import SECTIONS
from healmpi.faults.kinds import NO_END
from healmpi.faults.plan import FaultEvent
from healmpi.files.stored_options import changed, config_hash, read
from healmpi.settings import UsageError

# (options, ranks, what the message must contain)
REFUSED = [
    (["run.nodez=3"], 1, ["run.nodez", "3", "unknown key", "nodes"]),
    (["foo.x=1"], 1, ["foo", "unknown section", "elevator"]),
    (["run"], 1, ["--set", "section.field=value"]),
    (["run.nodes=1.5"], 1, ["run.nodes", "1.5", "whole number"]),
    (["run.nodes=true"], 1, ["run.nodes", "True", "whole number"]),
    (["run.seed=-1"], 1, ["run.seed", "-1", "at least 0"]),
    (["learner.learning_rate=0.0"], 1, ["learner.learning_rate", "0.0", "more than 0"]),
    (["learner.learning_rate=nan"], 1, ["learner.learning_rate", "nan", "finite"]),
    (["data.dataset=svhn"], 1, ["data.dataset", "'svhn'", "'spambase'"]),
    (["run.nodes=1"], 1, ["run.nodes", "1", "at least 2"]),
    (["run.nodes=4"], 8, ["run.nodes", "4", "8 ranks"]),
    (["elevator.hub_count=8"], 1, ["elevator.hub_count", "8", "less than run.nodes (8)"]),
    (["topology.view_size=8"], 1, ["topology.view_size", "8", "less than run.nodes (8)"]),
    (
        ["elevator.hub_count=5", "topology.view_size=4"],
        1,
        ["elevator.hub_count", "5", "topology.view_size (4)"],
    ),
    (["rule.fanout=3"], 1, ["rule.fanout", "3", "elevator.hub_count (2)"]),
    (["model.hidden=[10, 0]"], 1, ["model.hidden", "0", "at least 1"]),
    (["model.hidden=ten"], 1, ["model.hidden", "'ten'", "a list"]),
    (["model.name=custom"], 1, ["model.factory", "'module:Name'", "model.name is 'custom'"]),
    (["model.name=mlp", "model.factory=a:b"], 1, ["model.factory", "'a:b'", "empty"]),
    (["model.name=lenet5", "data.dataset=spambase"], 1, ["model.name", "lenet5", "28 x 28"]),
    (["learner.momentum=0.9"], 1, ["learner.momentum", "0.9", "sgd"]),
    (["faults.crash_nodes=[8]"], 1, ["8", "0 to 7"]),
    (
        ["faults.crash_nodes=3,5"],
        1,
        ["'3,5'", "a list in brackets, separated by commas; each entry must be a whole number"],
    ),
    (["faults.crash_fraction=1.5"], 1, ["faults.crash_fraction", "1.5", "at most 1"]),
    (["faults.crash_fraction=0.5", "faults.crash_cycle=31"], 1, ["31", "run.cycles (30)"]),
    (
        ["faults.churn_fraction=0.1", "faults.churn_first_cycle=9", "faults.churn_last_cycle=8"],
        1,
        ["churn_last_cycle", "8", "9"],
    ),
    (["faults.plan=[{cycle=3}]"], 1, ["faults.plan", "exactly one of"]),
    (
        ['faults.plan=[{cycle=3, hubs="all", wrong=1}]'],
        1,
        ["faults.plan[0].wrong", "unknown key", "fraction"],
    ),
    (
        ['faults.plan=[{kind="churn", fraction=0.1, point="before_send"}]'],
        1,
        ["point", "before_send"],
    ),
]


@pytest.mark.parametrize(("overrides", "ranks", "words"), REFUSED)
def test_a_bad_configuration_names_the_field_the_value_and_what_is_allowed(overrides, ranks, words):
    with pytest.raises(UsageError) as raised:
        Config.load(None, overrides).resolve(ranks)
    for word in words:
        assert word in str(raised.value)


@pytest.mark.parametrize(
    "word",
    [
        "nan",
        "inf",
        "-inf",
        "1",
        "1e3",
        "true",
        "2026-12-22",
        "07:30:00",
        "2026-12-22T07:30:00Z",
        '"nan"',
    ],
)
def test_a_text_option_takes_words_that_toml_reads_as_something_else(word):
    assert Config.load(None, [f"data.factory={word}"]).data.factory == word.strip('"')
    assert Config.load(None, [f"data.options.day={word}"]).data.options["day"] != ""


def test_numbers_may_begin_with_a_point_and_single_values_need_no_brackets():
    found = Config.load(
        None,
        [
            "faults.crash_fraction=.2",
            "learner.learning_rate=1.",
            "data.factory=.5",
            "faults.crash_nodes=3",
            "model.hidden=64",
        ],
    )
    assert (found.faults.crash_fraction, found.learner.learning_rate, found.data.factory) == (
        0.2,
        1.0,
        ".5",
    )
    assert (found.faults.crash_nodes, found.model.hidden) == ((3,), (64,))


def test_texts_in_a_list_without_quotation_marks_are_explained():
    hint = 'Strings in a list need quotation marks: ["age", 3]'
    assert hint in str(UsageError("data.drop", "[age, 3]", "a column"))
    for value in ("age", "[]", '["age"]', ("age",), 3):
        assert "quotation" not in str(UsageError("data.drop", value, "a column"))


def test_the_behaviour_named_nan_can_be_set():
    asked = ["faults.byzantine_fraction=0.2", "faults.byzantine_behaviour=nan"]
    assert Config.load(None, asked).resolve().faults.byzantine_behaviour == "nan"
    with pytest.raises(UsageError, match="put the value in quotes"):
        Config.from_table({"faults": {"byzantine_behaviour": float("nan")}})


def test_the_default_number_of_nodes_is_that_of_the_ranks_but_at_least_eight():
    assert [Config().resolve(ranks).run.nodes for ranks in (1, 3, 8, 12)] == [8, 8, 8, 12]
    assert Config().resolve(1).topology.view_size == 7
    published = Config.load(None, ["run.nodes=100"]).resolve(2)
    assert (published.topology.view_size, published.elevator.hub_count, published.rule.fanout) == (
        20,
        5,
        1,
    )


def test_the_model_follows_the_data_set():
    names = {
        data: Config.load(None, [f"data.dataset={data}"]).resolve().model.name
        for data in ("mnist10k", "spambase", "synthetic")
    }
    assert names == {"mnist10k": "lenet5", "spambase": "logistic", "synthetic": "mlp"}


def test_a_written_configuration_reads_back_the_same_and_explains_every_field():
    config = Config.load(
        None,
        [
            "faults.crash_hubs=all",
            'faults.plan=[{kind="churn", cycle=3, last_cycle=4, fraction=0.5}]',
            "model.hidden=[7]",
        ],
    ).resolve(4)
    text = config.to_toml()
    assert Config.from_table(tomllib.loads(text)) == config
    lines = text.splitlines()
    explained = [
        before.startswith("# ") or "  # " in line
        for before, line in pairwise(lines)
        if re.match("[a-z_]+ = ", line)
    ]
    assert all(explained) and len(explained) == sum(
        len(section) for section in config.to_table().values()
    )


def test_the_file_is_read_and_overridden(tmp_path):
    path = tmp_path / "a file.toml"
    path.write_text("[run]\nnodes = 12\nseed = 3\n")
    config = Config.load(str(path), ["run.seed=4"])
    assert (config.run.nodes, config.run.seed) == (12, 4)
    path.write_text("[run\n")
    with pytest.raises(UsageError, match="not valid TOML"):
        Config.load(str(path))
    with pytest.raises(UsageError, match="cannot be read"):
        Config.load(str(tmp_path / "absent.toml"))


def test_the_hash_identifies_the_configuration():
    one, same, other = (
        Config.load(None, [f"run.seed={seed}"]).resolve().hash() for seed in (1, 1, 2)
    )
    assert one == same != other and len(one) == 16


def table_of(*overrides: str) -> dict:
    return Config.load(None, overrides).resolve().stored_table()


def test_new_fields_with_their_defaults_change_no_hash():
    plan = 'faults.plan=[{cycle = 3, nodes = [1, 2]}, {kind = "churn", cycle = 5, last_cycle = 6, fraction = 0.1}]'
    table = table_of("learner.learning_rate=0.5", plan)
    earlier = json.loads(json.dumps(table))
    del earlier["learner"]["proximal"], earlier["clock"], earlier["faults"]["plan"][0]["dose"]
    config = Config.load(None, ["learner.learning_rate=0.5", plan]).resolve()
    assert read(earlier) == table and config_hash(earlier) == config.hash()
    assert changed(table)["learner"] == {"learning_rate": 0.5, "weight_decay": 0.0}
    assert changed(table)["faults"]["plan"][0] == {"cycle": 3, "nodes": [1, 2]}


@pytest.mark.parametrize("algorithm", ["heal", "federated", "gaia", "gossip", "ring", "elevator"])
def test_options_without_effect_in_files_of_schema_1_1_change_no_hash(algorithm):
    table = table_of(f"run.algorithm={algorithm}", "run.nodes=12")
    earlier = json.loads(json.dumps(table))
    for title in ("topology", "rule", "model", "data"):
        del earlier[title]["factory"]
    filled = {
        "topology": {"view_size": 11, "degree": 10, "servers": 3},
        "rule": {"fanout": int(algorithm == "elevator"), "group_attempts": 3},
        "elevator": {"hub_count": 3},
    }
    for title, values in filled.items():
        earlier[title] |= {name: table[title][name] or value for name, value in values.items()}
    assert earlier["topology"]["degree"] == 10 and changed(read(earlier)) == changed(table)


def test_a_difference_between_runs_is_a_field_with_both_values_or_a_file():
    mine = Identity(
        table_of("run.seed=2", "limits.step_timeout_s=5", "results.save_models=true"),
        {"samples_sha256": "a", "samples_file": "d.csv"},
    )
    assert mine.difference(mine) == ""
    assert mine.difference(Identity(table_of(), {})) == "run.seed was 1 but is now 2"
    assert (
        mine.difference(Identity(table_of("run.seed=2"), {}))
        == "results.save_models was False but is now True"
    )
    assert mine.difference(Identity(table_of("run.seed=2"), {}), MAY_CHANGE) == ""
    assert (
        mine.difference(Identity(mine.config, {"samples_sha256": "b"}))
        == "the data file, d.csv, has changed since the run started"
    )


def test_options_declare_whether_a_resumed_run_may_change_them():
    free = {
        f"{title}.{item.name}"
        for title, kind in SECTIONS.items()
        for item in fields(kind)
        if decides(f"{title}.{item.name}") in MAY_CHANGE
    }
    assert free == {
        "run.cycles", "learner.threads", "limits.step_timeout_s", "evaluation.every", "evaluation.every_s", "evaluation.nodes",
        "results.views_every", "results.flush_every", "results.save_models", "results.audit", "results.journal_mb", "results.wire_checks",
        "results.trackers", "learner.resident_mb", "run.placement", "results.headline",
        "task.goals", "limits.check_memory", "run.edited_files",
    }  # fmt: skip


def test_the_short_fault_fields_become_events_before_the_plan():
    config = Config.load(
        None,
        [
            "faults.crash_fraction=0.2",
            "faults.churn_fraction=0.1",
            'faults.plan=[{cycle=3, hubs="one"}]',
        ],
    )
    assert config.fault_events() == (
        FaultEvent(kind="crash", cycle=10, fraction=0.2),
        FaultEvent(kind="churn", cycle=10, last_cycle=NO_END, fraction=0.1),
        FaultEvent(kind="crash", cycle=3, hubs="one"),
    )
