"""Peers, hubs, checkpoints and exports have the state that cannot be averaged."""

import shutil

import pytest
import torch
from support.launch import SUPPORT, finish, python, start_forked
from support.peer.integrations.sites import end
from support.peer.peers import DEADLINE_S, Team
from support.peer.training.observed_models import Odd, Ranged, advanced, assert_has_seen

from healmpi.cli.dispatch import main
from healmpi.learning.models.files import STATE
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.peer.protocol.membership import proposals

HUB = 9


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path, options={}) as made:
        yield made


def start_hub(team, folder):
    command = [python(), "-m", "healmpi", "hub", "--listen", team.addresses[HUB]]
    command += ["--key", team.key, "--checkpoint", folder]
    hub = start_forked(command, folder.parent)
    team.callback(end, hub)
    return hub


def stop(hub):
    hub.terminate()
    assert finish(hub, DEADLINE_S).code == 0


def advance(team, number, seen, steps=1):
    for _ in range(steps):
        team.models[number].advance(seen)
        team.peers[number].step()


def mix(team):
    def trains_and_has_mixed():
        for model in team.models.values():
            next(model.parameters()).data += 1
        return all(peer.round >= 3 for peer in team.peers.values())

    team.until(trains_and_has_mixed)


def exported(folder):
    out = folder.with_suffix(".pt")
    assert main(["export-model", str(folder), "-o", str(out)]) == 0
    return torch.load(out)[STATE]


def test_a_restart_a_newcomer_and_an_export_have_it(team, tmp_path, capsys):
    folder = tmp_path / "state"
    team.add(0, model=Odd(), checkpoint=folder)
    advance(team, 0, 3.0)
    team.finish()
    assert_has_seen(exported(folder), 3.0)
    team.add(1, model=Odd(), checkpoint=folder)
    team.add(2, [1], Odd())
    team.add(3, [1], advanced(8.0))
    for model in team.models.values():
        assert_has_seen(model.state_dict(), 3.0)
    pytest.importorskip("safetensors")
    assert main(["export-model", str(folder), "-o", str(tmp_path / "model.safetensors")]) == 0
    assert "only a .pt file takes them: phase, _extra_state" in capsys.readouterr().out


def test_a_fresh_model_joins_a_team_that_began_with_a_trained_one(team):
    team.add(0, model=advanced(3.0))
    team.add(1, [0], Odd())
    assert team.models[1].highest == 3
    assert team.models[1].channels.tolist() == team.models[1].scale.tolist() == [3, 3, 3]


@pytest.mark.parametrize("listening", [{}, {"listen": None}], ids=["reachable", "dialling out"])
def test_all_end_with_the_values_of_the_peer_that_trained_most(team, tmp_path, listening, caplog):
    hub = start_hub(team, tmp_path / "state")
    for number in range(3):
        team.add(number, [HUB], Odd(), linger=DEADLINE_S, **listening)
    mix(team)
    advance(team, 0, 7.0)
    advance(team, 1, 3.0, steps=5)
    for _ in range(9):  # it only watches
        team.peers[2].step()
    team.finish()
    stop(hub)
    for model in team.models.values():
        assert_has_seen(model.state_dict(), 3.0)
    assert_has_seen(exported(tmp_path / "state"), 3.0)
    assert "the peers differ in steps, since" in caplog.text


def test_what_is_too_large_to_agree_on_is_named(team, monkeypatch, caplog):
    monkeypatch.setattr(proposals, "MOST_BYTES", 0)
    for number in range(2):
        team.add(number, range(number), Ranged(), linger=DEADLINE_S)
    mix(team)
    advance(team, 0, 7.0)
    advance(team, 1, 3.0)
    team.finish()
    assert "the peers differ in highest, since" in caplog.text


@pytest.mark.filterwarnings("ignore")  # torch has deprecated its own defaults
def test_peers_with_observers_for_each_channel_end_with_the_same_state(team, caplog):
    quantization = pytest.importorskip("torch.ao.quantization")
    for number in range(2):
        net = torch.nn.Sequential(quantization.QuantStub(), torch.nn.Linear(4, 3))
        net.qconfig = quantization.get_default_qat_qconfig("fbgemm")
        team.add(number, range(number), quantization.prepare_qat(net), linger=DEADLINE_S)
    team.models[0](torch.tensor([[-1.0, 0, 0, 1]]))
    team.models[1](torch.tensor([[-2.0, 0, 0, 9]]))
    team.peers[1].step()
    mix(team)
    team.finish()
    first, second = (model.state_dict() for model in team.models.values())
    torch.testing.assert_close(first, second, rtol=0, atol=0)
    assert first["0.activation_post_process.activation_post_process.max_val"] == 9
    assert "differ" not in caplog.text


@pytest.mark.parametrize("has_hub", [False, True], ids=["peer", "hub"])
@pytest.mark.parametrize("highest", [-torch.inf, 0.0])
@pytest.mark.parametrize("stored", ["ranged-fresh", "ranged-calibrated"])
def test_a_checkpoint_of_release_0_3_goes_on(team, tmp_path, stored, highest, has_hub):
    folder = shutil.copytree(SUPPORT / "team_checkpoints" / stored, tmp_path / "state")
    if has_hub:
        hub = start_hub(team, folder)
        team.add(0, [HUB], Ranged(highest), listen=None, linger=DEADLINE_S)
    else:
        team.add(0, model=Ranged(highest), checkpoint=folder)
    assert team.peers[0].progress == team.models[0].steps == 5
    advance(team, 0, 8.0)
    team.finish()
    if has_hub:
        stop(hub)
    state = {name: tensor.tolist() for name, tensor in exported(folder).items()}
    assert state == {"weight": [6] * 4, "highest": 8, "steps": 6}


def test_a_private_peer_keeps_it_and_says_so(team, tmp_path, caplog):
    pytest.importorskip("opacus")
    team.options = {"privacy.unit": "node", "privacy.noise": 1.0}
    team.add(0, model=Ranged(), checkpoint=tmp_path / "state", linger=DEADLINE_S)
    advance(team, 0, 3.0)
    team.add(1, [0], Ranged(), linger=DEADLINE_S)
    team.finish()
    assert team.models[1].highest == -torch.inf
    assert not any(read_latest(tmp_path / "state", "").carried)
    assert "highest, since the changes have no noise" in caplog.text
