"""healmpi.Peer with `model.local`."""

import shutil
import struct
from pathlib import Path

import pytest
import torch
from support.peer.peers import QUICK, Tally, Team
from torch import nn

import healmpi
from healmpi import UsageError
from healmpi.cli.dispatch import main
from healmpi.peer.checkpoint.local_file import read_local
from healmpi.peer.stages.numbering import forget
from healmpi.peer.training.model.borrowed import BorrowedModel


def headed(classes):
    model = Tally()
    model.head = nn.Sequential(nn.Linear(3, classes), nn.BatchNorm1d(classes))
    model.head[0].bias.requires_grad = False
    model.head(torch.randn(5, 3))
    return model


def test_local_layers_may_differ_and_are_left_alone(tmp_path):
    models = [headed(2), headed(4)]
    heads = [{k: v.clone() for k, v in one.head.state_dict().items()} for one in models]
    with Team(tmp_path, QUICK | {"model.local": ["head.*"]}) as team:
        team.add(0, model=models[0])
        team.add(1, [0], models[1])
        team.until_mixed()
        for number, head in enumerate(heads):
            for model in (models[number], team.peers[number].global_model()):
                torch.testing.assert_close(dict(model.head.state_dict()), head, rtol=0, atol=0)


def test_a_tied_tensor_stays_if_one_of_its_names_is_local():
    model = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2))
    model[1].weight = model[0].weight
    assert [*BorrowedModel(model, ["1.*"]).places] == ["0.bias"]


@pytest.mark.parametrize("patterns", [["tail.*"], ["counts", "*.weight", "*.bias"]])
def test_patterns_must_match_and_leave_a_trained_parameter(patterns, tmp_path):
    with Team(tmp_path) as team, pytest.raises(UsageError, match=r"model\.local"):
        team.add(0, model=headed(2), options={"model.local": patterns})


# Over restarts.

LOCAL = QUICK | {"model.local": ["head.*"]}
HOME = 1234.5


class Head(nn.Linear):
    """A trained weight, a frozen bias, a buffer that grows, and an extra state."""

    def __init__(self, classes=2):
        super().__init__(1, classes)
        nn.init.constant_(self.weight, HOME)
        nn.init.zeros_(self.bias).requires_grad = False
        self.register_buffer("seen", torch.zeros(0, dtype=torch.int64))
        self.note = 0

    def get_extra_state(self):
        return self.note

    def set_extra_state(self, state):
        self.note = state


class Personal(Tally):
    def __init__(self, classes=2):
        super().__init__()
        self.head = Head(classes)

    def train_on(self, peer, steps):
        for _ in range(steps):
            self.counts.data += 1
            self.head.weight.data += 1
            self.head.seen = torch.cat([self.head.seen, torch.tensor([7])])
            self.head.note += 1
            peer.step()

    def steps(self):
        """How many each part has had."""
        head = self.head
        return self.counts[0].item(), head.weight[0].item() - HOME, len(head.seen), head.note


@pytest.fixture
def team(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Team(tmp_path, LOCAL) as made:
        yield made


def life(team, steps, number=0, model=None, **arguments):
    model = model or Personal()
    with team.add(number, model=model, **{"checkpoint": "state"} | arguments) as peer:
        model.train_on(peer, steps)
    return model.steps()


@pytest.mark.smoke
def test_a_restart_has_the_local_layers_of_the_last_step(team):
    assert [life(team, steps) for steps in (5, 0, 2)] == [(5,) * 4, (5,) * 4, (7,) * 4]


def test_an_exception_saves_them_too(team):
    model = Personal()
    with pytest.raises(LookupError), team.add(0, model=model, checkpoint="state") as peer:
        model.train_on(peer, 5)
        raise LookupError
    assert life(team, 0) == (5,) * 4


def test_a_killed_peer_has_them_from_its_last_checkpoint(team):
    model = Personal()
    peer = team.add(0, model=model, checkpoint="state", checkpoint_every=0.5)
    model.train_on(peer, 1)
    team.until(lambda: [*Path("state").glob("*.npz")], learns=False)
    shutil.copytree("state", "killed", ignore=shutil.ignore_patterns("*.tmp"))
    assert life(team, 0, number=1, checkpoint="killed") == (1,) * 4


@pytest.mark.parametrize("kind", ["not finite", "swapped in"])
def test_weights_that_are_not_the_trained_ones_do_not_replace_them(team, kind):
    life(team, 5)
    model = Personal()
    with team.add(0, model=model, checkpoint="state") as peer:
        model.train_on(peer, 1)
        model.head.weight.data += torch.nan if kind == "not finite" else 100
        model.counts.data += 0 if kind == "not finite" else 100
    assert life(team, 0)[1:] == (6,) * 3


def test_an_ended_stage_has_them_and_undoes_their_steps(team):
    def script(head_steps):
        forget()
        models = Personal(), Personal()
        for model, steps in zip(models, head_steps, strict=True):
            arguments = {"listen": team.addresses[0], "key": team.key, "checkpoint": "state"}
            with healmpi.Peer(model, options=LOCAL, **arguments) as peer:
                model.train_on(peer, steps)
        return [model.steps() for model in models]

    assert script([3, 4]) == script([3, 0]) == [(3,) * 4, (4,) * 4]


def test_neither_a_neighbour_nor_a_newcomer_gets_them(team):
    life(team, 5, checkpoint="state/{peer}")
    assert life(team, 0, number=1, checkpoint="state/{peer}") == (5, 0, 0, 0)
    team.add(0, model=Personal(), checkpoint="state/{peer}")
    assert life(team, 0, number=2, through=[0], checkpoint="other", linger=0) == (5, 0, 0, 0)
    weight = struct.pack("<f", HOME + 5)
    files = [path for path in Path().rglob("*.*") if path.is_file() and path.suffix != ".lock"]
    assert [path.name for path in files if weight in path.read_bytes()] == ["local.bin"]


def test_a_further_model_of_the_user_keeps_its_own_and_the_saved_ones_are_set_aside(team):
    life(team, 5)
    assert life(team, 1, progress=50) == (1,) * 4
    assert life(team, 0, checkpoint=next(Path("state/given-up").iterdir())) == (5,) * 4


def test_a_frozen_parameter_is_saved_once_it_has_changed(team):
    life(team, 1)
    assert read_local(Path("state")).absent == ["head.bias"]
    model = Personal()
    with team.add(0, model=model, checkpoint="state") as peer:
        model.head.bias += 3
        model.train_on(peer, 1)
    for _ in range(2):
        model = Personal()
        life(team, 1, model=model)
        assert model.head.bias.tolist() == [3, 3]


def test_master_weights_follow_them_also_if_nothing_else_is_trained(team):
    def head_after(steps):
        model = Tally()
        model.head = nn.Linear(8, 8, bias=False, dtype=torch.bfloat16)
        model.head.weight.data = torch.arange(64, dtype=torch.bfloat16).view(8, 8)
        master = model.head.weight.detach().float().requires_grad_()
        optimizer = torch.optim.SGD([master, model.counts], lr=1)
        with team.add(0, model=model, optimizer=optimizer, checkpoint="state") as peer:
            for _ in range(steps):
                master.grad = -torch.ones(8, 8)
                optimizer.step()
                model.head.weight.data.copy_(master)
                peer.step()
        return model.head.weight[0, 0].item()

    assert [head_after(20), head_after(3)] == [20, 23]


def test_a_file_that_is_damaged_or_does_not_fit_is_refused_and_stays(team):
    life(team, 5)
    with pytest.raises(UsageError, match=r"head.weight is \[3, 1\] here and \[2, 1\] there"):
        life(team, 1, model=Personal(classes=3))
    path = Path("state/local.bin")
    path.write_bytes(path.read_bytes().replace(struct.pack("<f", HOME + 5), bytes(4)))
    with pytest.raises(UsageError, match=r"checksum is wrong.*move that file away"):
        life(team, 1)
    path.unlink()  # as in a folder of 0.6.0
    assert life(team, 0) == (5, 0, 0, 0)


@pytest.mark.parametrize("is_private", [False, True])
def test_the_export_has_them_unless_they_lack_the_noise_of_the_rest(team, is_private):
    privacy = {"privacy.unit": "node", "privacy.noise": 1.0} if is_private else {}
    life(team, 5, options=LOCAL | privacy)
    assert main(["export-model", "state", "-o", "weights.pt"]) == 0
    state = torch.load("weights.pt", weights_only=True)["state_dict"]
    model = Personal()
    model.head.seen.resize_(0 if is_private else 5)
    missing = model.load_state_dict(state, strict=False).missing_keys
    assert model.steps()[1:] == (0 if is_private else 5,) * 3
    assert len(missing) == (4 if is_private else 1)
