"""A peer continues from a team's checkpoint of each format, with the arrays that numpy reads in it."""

import json
import shutil
import subprocess
import sys

import numpy as np
import pytest
import torch
from support.launch import SUPPORT
from support.peer.checkpoint.stored_team import INPUTS, LABELS, OPTIONS, new_model
from support.peer.peers import Team

from healmpi.peer.checkpoint.file_format import VERSION
from healmpi.peer.checkpoint.migrations import migrated_head


@pytest.mark.smoke
@pytest.mark.parametrize("algorithm", ["heal-fast", "streamed"])
@pytest.mark.parametrize("version", range(1, VERSION + 1))
def test_a_peer_begins_with_the_stored_weights_and_momentum(version, algorithm, tmp_path):
    folder = shutil.copytree(SUPPORT / f"team_checkpoints/learnt-{version}", tmp_path / "state")
    (path,) = folder.iterdir()
    with np.load(path) as file:
        stored = dict(file)
    head = json.loads(stored["head.json"])
    assert head["version"] == version and stored["momentum"].any()

    model = new_model()
    with Team(tmp_path, OPTIONS | {"run.algorithm": algorithm}) as team:
        peer = team.add(0, model=model, checkpoint=folder)
        tensors = model.state_dict()
        weights = torch.cat([tensors[name].flatten() for name in head["terms"]["shapes"]])
        momentum = np.concatenate(peer._session._member.replica.snapshot().momentum)
        assert peer._session._member.replica.snapshot().keeps_mean
        assert peer.progress == head["progress"]
    assert weights.numpy().tobytes() == stored["model"].tobytes()
    assert momentum.tobytes() == stored["momentum"].tobytes()
    assert model[1].num_batches_tracked == int.from_bytes(stored["carried.bin"][-8:], "little")
    assert (model.eval()(INPUTS).argmax(1) == LABELS).float().mean() > 0.95


def test_a_hub_gives_the_stored_weights_to_a_peer_that_names_the_plain_mean(tmp_path):
    folder = shutil.copytree(SUPPORT / "team_checkpoints/learnt-2", tmp_path / "state")
    model = new_model()
    with Team(tmp_path, OPTIONS | {"rule.step": "mean"}) as team:
        command = [sys.executable, "-m", "healmpi", "hub", "--listen", team.addresses[9]]
        hub = subprocess.Popen([*command, "--key", team.key, "--checkpoint", folder])
        team.enter_context(hub)
        team.callback(hub.kill)
        assert team.add(0, [9], model, listen=None).progress > 0
    assert (model.eval()(INPUTS).argmax(1) == LABELS).float().mean() > 0.95


def test_a_stored_option_that_has_gone_is_dropped():
    with np.load(SUPPORT / "team_checkpoints/learnt-2/team-00000001.npz") as file:
        head = json.loads(file["head.json"])
    head["terms"]["options"]["rule"] = {"codec": "int8", "keeps_slices": True}
    assert migrated_head(head)["terms"]["options"]["rule"] == {"codec": "int8"}
