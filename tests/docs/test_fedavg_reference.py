"""The suite that repeats Flower's baseline niid_bench has the network of that baseline."""

from pathlib import Path

import torch

from healmpi.suites import suite_file

SUITE = Path(__file__).parents[2] / "docs/findings/fedavg_reference.toml"


def test_both_runs_train_the_network_with_44426_parameters():
    experiments = suite_file.load(str(SUITE)).experiments
    assert [experiment.config.data.partition for experiment in experiments] == ["iid", "dirichlet"]
    for experiment in experiments:
        network = experiment.config.chosen.model.build((1, 28, 28), 10)
        assert sum(parameter.numel() for parameter in network.parameters()) == 44_426
        assert network(torch.zeros(2, 1, 28, 28)).shape == (2, 10)
