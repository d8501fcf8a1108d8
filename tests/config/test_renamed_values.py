"""Values such as `homes` and `simulated` describe the same runs as their earlier names."""

import json
import tomllib

import h5py
import healmpi_analysis
import numpy as np
import pytest
from healmpi_analysis import cli
from support.runs.simulate import execute, until

from healmpi.config.configuration import Config
from healmpi.settings import UsageError

SMALL = ["run.nodes=8", "run.cycles=4", "data.dataset=spambase", "model.name=logistic"]
EARLIER = ["clock.kind=virtual", "network.profile=peers", "elevator.backward_contacts=peers"]
TODAY = ["clock.kind=simulated", "network.profile=homes", "elevator.backward_contacts=neighbours"]


def test_both_names_mean_the_same_and_files_have_the_earlier_one():
    config = Config.load(None, TODAY)
    assert config == Config.load(None, EARLIER)
    assert (config.clock.kind, config.network.profile) == ("simulated", "homes")
    stored = json.loads(config.to_json())
    assert (stored["clock"]["kind"], stored["network"]["profile"]) == ("virtual", "peers")


def test_a_printed_configuration_has_todays_names_and_can_be_read():
    config = Config.load(None, EARLIER)
    text = config.to_toml()
    assert 'kind = "simulated"' in text and 'profile = "homes"' in text
    assert "peers" not in text and "virtual:" not in text
    assert Config.from_table(tomllib.loads(text)) == config


@pytest.mark.parametrize(
    ("overrides", "expected"),
    [
        (["clock.kind=fast"], "one of 'lockstep', 'simulated', 'realtime'"),
        (["clock.kind=[1]"], "expected a string"),
        (["network.profile=homes"], "= 'homes' is not allowed.*unless clock.kind is 'simulated'"),
        ([*TODAY, "network.profile=home"], "one of aws, homes, lan, phones, or"),
    ],
)
def test_refusals_have_todays_names(overrides, expected):
    with pytest.raises(UsageError, match=expected):
        Config.load(None, overrides).resolve()


def test_a_stopped_run_continues_under_todays_names_with_the_same_bits(tmp_path):
    whole = execute([*SMALL, *EARLIER], tmp_path / "whole.h5")
    resumed = tmp_path / "resumed.h5"
    until([*SMALL, *EARLIER], resumed, 2)
    until([*SMALL, *TODAY], resumed, None)
    with h5py.File(whole) as one, h5py.File(resumed) as other:
        for name in ("cycles/loss", "cycles/ticks", "cycles/bytes_out"):
            np.testing.assert_array_equal(one[name], other[name])


def test_what_programs_read_from_the_analysis_has_todays_names(tmp_path):
    homes = execute([*SMALL, *TODAY], tmp_path / "a.h5")
    lan = execute([*SMALL, *TODAY, "network.profile=lan"], tmp_path / "b.h5")
    runs = healmpi_analysis.runs(tmp_path)
    assert runs["label"].tolist() == ["heal network=homes", "heal network=lan"]
    assert runs["network.profile"].tolist() == ["homes", "lan"]

    comparison = tmp_path / "comparison.json"
    cli.main(["compare", str(homes), str(lan), "--json", str(comparison)])
    assert ["network.profile", "homes", "lan"] in json.loads(comparison.read_text())["differences"]
