"""healmpi.Peer with `privacy`: the noise that others receive, and the epsilon that it reports."""

import json
import math
import pickle
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from support.launch import SUPPORT, mpirun, run_command, wait_until
from support.peer.peers import DEADLINE_S, Tally, Team, without_summary
from torch import nn
from torch.utils.data import DataLoader, SubsetRandomSampler, TensorDataset

from healmpi import UsageError
from healmpi.peer.checkpoint.folder import read_latest

accountants = pytest.importorskip("opacus.accountants")

pytestmark = [
    pytest.mark.filterwarnings("ignore:Full backward hook is firing"),
    pytest.mark.filterwarnings("ignore:Optimal order is the"),
]

SIZE = 20_000  # the standard deviation of so many values is known to 0.5 %
TIMES = {"learner.local_steps": 2, "clock.period_s": 0.02}
NODE = TIMES | {"privacy.unit": "node", "privacy.noise": 2.0, "privacy.clip_norm": 0.5}
SAMPLE = NODE | {"privacy.unit": "sample"}
NO_ROUNDS = {"learner.local_steps": 1000}


def planned(unit, trainings=3):
    return TIMES | {"privacy.unit": unit, "privacy.epsilon": 4.0, "privacy.trainings": trainings}


def by_opacus(*history):
    accountant = accountants.RDPAccountant()
    for noise, rate, steps in history:
        for _ in range(steps):
            accountant.step(noise_multiplier=noise, sample_rate=rate)
    return pytest.approx(accountant.get_epsilon(1e-5), rel=1e-9)


def train(team, number, change, trainings=1):
    """Change the model, and make steps until the peer has paid for so many trainings."""
    peer, seen = team.peers[number], {team.peers[number].epsilon}
    team.models[number].counts.data += change

    def has_paid():
        peer.step()
        seen.add(peer.epsilon)
        return len(seen) > trainings

    wait_until(has_paid, DEADLINE_S, "the trainings")


def received(team, model, values):
    """The model of peer 0 as a newcomer gets it, after peer 0 has submitted it."""
    sender = team.peers[0]
    team.until(lambda: torch.equal(values(sender.global_model()), values(team.models[0])))
    team.add(1, [0], model)
    return values(model).detach()


class Learner:
    """A peer with DP-SGD. Only the first input is not zero, so the other weights learn nothing."""

    def __init__(self, team, model=None, first=1.0, batch_size=10, **arguments):
        self.model = model or nn.Linear(SIZE, 1, bias=False)
        nn.init.zeros_(self.model.weight)
        x = torch.zeros(40, SIZE)
        x[:, 0] = first
        self.plain = torch.optim.SGD(self.model.parameters(), lr=1.0)
        self.old_loader = DataLoader(TensorDataset(x), batch_size=batch_size, shuffle=True)
        self.peer = team.add(0, model=self.model, **arguments)
        self.optimizer, self.loader = self.peer.make_private(self.plain, self.old_loader)

    def steps(self, count, optimizer=None, loader=None):
        sizes = []
        for _ in range(count):
            (x,) = next(iter(loader or self.loader))
            self.model.zero_grad()
            self.model(x).mean().backward()
            (optimizer or self.optimizer).step()
            self.peer.step()
            sizes.append(len(x))
        return sizes


# The node unit.


@pytest.mark.parametrize("change", [0.0, pytest.param(1e6, marks=pytest.mark.smoke), torch.nan])
def test_a_newcomer_gets_the_noise_of_a_peer_that_was_alone(change, tmp_path):
    with Team(tmp_path, NODE) as team:
        peer = team.add(0, model=Tally(SIZE))
        train(team, 0, change)
        sent = team.models[0].counts.detach().clone()
        team.models[0].counts.data += 1e6  # a training that is under way
        wait_until(lambda: torch.equal(peer.global_model().counts, sent), DEADLINE_S, "the copy")
        team.add(1, [0], Tally(SIZE))
        got = team.models[1].counts.detach()
        assert torch.equal(got, sent)
        assert got.std() == pytest.approx(1.0, rel=0.04)
        assert got.mean().abs() < 0.05
        assert peer.epsilon == by_opacus((2.0, 1, 1))


def test_the_average_has_the_noise_of_each_training_and_rounds_without_steps_are_free(tmp_path):
    """The weight of an update depends on timing. Each changes a value of its own, which shows it."""
    options = NODE | {"privacy.noise": 1e-3, "privacy.clip_norm": 1e3, "clock.period_s": 0.1}
    with Team(tmp_path, options) as team, ThreadPoolExecutor(1) as pool:
        one = team.add(0, model=Tally(SIZE))
        other = team.add(1, [0], Tally(SIZE), linger=DEADLINE_S)
        wait_until(lambda: len(one.members) == len(other.members) == 2, DEADLINE_S, "a team")
        closing, count = pool.submit(other.close), 0
        while other.round < 4 and count < 500:
            train(team, 0, 1e6 * (torch.arange(SIZE) == count))
            count += 1
        one.close()
        closing.result()
        assert other.round >= 4
        assert (one.epsilon, other.epsilon) == (by_opacus((1e-3, 1, count)), 0)
        got = team.models[1].counts.detach()
        assert 100 < got.max() < 1050
        assert got[count:].std() == pytest.approx(got[:count].norm().item() / 1e3, rel=0.04)


def test_an_update_is_clipped_and_keeps_its_direction(tmp_path):
    with Team(tmp_path, NODE | {"privacy.noise": 1e-4}) as team:
        team.add(0, model=Tally(2, 1.0))
        train(team, 0, torch.tensor([30.0, -40.0]))
        assert team.models[0].counts.tolist() == pytest.approx([1.3, 0.6], abs=1e-3)


@pytest.mark.mpi
def test_the_last_mean_of_ranks_has_noise(tmp_path):
    done = run_command([*mpirun("mpich", 2), SUPPORT / "peer/privacy/private_ranks.py"], tmp_path)
    assert (done.code, without_summary(done.err)) == (0, ""), done.err
    for deviation, weights, epsilon in json.loads(done.out):
        assert 0.49 < max(weights) < 1.01
        assert deviation == pytest.approx(math.hypot(*weights), rel=0.04)
        assert epsilon == by_opacus((1e-3, 1, 1))
    assert len([*tmp_path.glob("rank-?.spent")]) == 2


def test_a_node_learns_nothing_after_its_budget_even_after_a_restart(tmp_path):
    noise = accountants.utils.get_noise_multiplier(
        target_epsilon=4,
        target_delta=1e-5,
        sample_rate=1,
        steps=3,
        accountant="rdp",
        epsilon_tolerance=0.004,
    )
    with Team(tmp_path, planned("node")) as team:
        team.add(0, spent=tmp_path / "a")
        train(team, 0, 1.0, trainings=2)
        shutil.copy(tmp_path / "a", tmp_path / "killed")
        peer = team.add(1, spent=tmp_path / "killed")
        assert peer.epsilon == by_opacus((noise, 1, 2))
        train(team, 1, 1.0)
        last = team.models[1].counts.detach().clone()
        team.models[1].counts.data += 1
        assert not peer.has_budget
        with pytest.raises(UsageError, match="budget is used up"):
            peer.step()
        peer.close()
        assert torch.equal(team.models[1].counts, last)
        assert peer.epsilon == by_opacus((noise, 1, 3))
        assert 3.99 < peer.epsilon <= 4


def test_a_restart_with_other_options_keeps_within_epsilon(tmp_path):
    with Team(tmp_path, NODE) as team:
        team.add(0, spent=tmp_path / "a")
        train(team, 0, 1.0)
        team.remove(0)
        peer = team.add(1, spent=tmp_path / "a", options=planned("node", 6))
        while peer.has_budget:
            train(team, 1, 1.0)
        _, (noise, _, count) = (
            one.values() for one in json.loads((tmp_path / "a").read_text())["uses"]
        )
        assert peer.epsilon == by_opacus((2.0, 1, 1), (noise, 1, count))
        assert peer.epsilon <= 4 < by_opacus((2.0, 1, 1), (noise, 1, count + 1)).expected


def test_a_node_refuses_buffers_that_change_unless_they_are_local(tmp_path):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    model.register_buffer("table", torch.ones(3))
    with Team(tmp_path, NODE) as team:
        with pytest.raises(UsageError, match=r"add '1\.\*' to model.local"):
            team.add(0, model=model)
        peer = team.add(1, model=model, options=NODE | {"model.local": ["1.*"]})
        model(torch.randn(4, 2))
        team.until(lambda: peer.epsilon > 0)
        assert model.table.tolist() == [1, 1, 1]
        model.table += 1
        with pytest.raises(UsageError, match="table has changed without noise"):
            team.until(lambda: False)
        assert peer.global_model().table.tolist() == [1, 1, 1]


# The sample unit.


def test_each_step_adds_noise_and_spends_the_epsilon_of_opacus(tmp_path):
    with Team(tmp_path, SAMPLE) as team:
        learner = Learner(team, checkpoint=tmp_path / "state")
        learner.steps(4)
        learner.peer.close()
    (saved,) = read_latest(tmp_path / "state", "").fragments
    assert saved[1:].std() == pytest.approx(4**0.5 * 2.0 * 0.5 / 10, rel=0.04)
    assert learner.peer.epsilon == by_opacus((2.0, 0.25, 4))


@pytest.mark.parametrize("first", [1e6, torch.nan])
def test_another_peer_receives_the_noise_of_each_step(first, tmp_path):
    with Team(tmp_path, SAMPLE) as team:
        learner = Learner(team, first=first)
        learner.steps(9)
        got = received(team, nn.Linear(SIZE, 1, bias=False), lambda model: model.weight)
        assert got.std() == pytest.approx(9**0.5 * 2.0 * 0.5 / 10, rel=0.04)
        assert learner.peer.epsilon == by_opacus((2.0, 0.25, 9))


def test_batches_are_poisson_samples_whose_gradients_are_clipped(tmp_path):
    with Team(tmp_path, SAMPLE | {"privacy.noise": 1e-4}) as team:
        learner = Learner(team, first=100.0, batch_size=2)
        sizes = learner.steps(100)
        assert learner.model.weight[0, 0].item() == pytest.approx(-0.5 * sum(sizes) / 2, rel=1e-3)
        assert 0 in sizes
        many = torch.tensor([len(one) for _ in range(200) for one in learner.loader.batch_sampler])
        assert many.float().mean() == pytest.approx(2, rel=0.07)
        assert many.float().var() == pytest.approx(2 * 0.95, rel=0.15)


def test_samples_are_not_read_after_the_budget_even_after_a_restart(tmp_path):
    with Team(tmp_path, planned("sample")) as team:
        learner = Learner(team, batch_size=1, spent=tmp_path / "a")
        noise = learner.optimizer.noise_multiplier
        learner.steps(3)
        shutil.copy(tmp_path / "a", tmp_path / "killed")
        assert team.add(1, spent=tmp_path / "killed").epsilon == by_opacus((noise, 1 / 40, 4))
        team.remove(0)
        learner = Learner(team, batch_size=1, spent=tmp_path / "a")
        assert learner.peer.epsilon == by_opacus((noise, 1 / 40, 3))
        learner.steps(3)
        last = learner.model.weight.detach().clone()
        for call in (lambda: learner.steps(1), learner.peer.step):
            with pytest.raises(UsageError, match="budget is used up"):
                call()
        assert torch.equal(learner.model.weight, last)
        assert learner.peer.epsilon == by_opacus((noise, 1 / 40, 6))
        assert 3.99 < learner.peer.epsilon <= 4


def test_steps_that_void_the_guarantee_are_refused(tmp_path):
    with Team(tmp_path, SAMPLE) as team:
        learner = Learner(team)
        with pytest.raises(UsageError, match="one new batch of the loader"):
            learner.steps(1, loader=learner.old_loader)
        for _ in range(2):
            (x,) = next(iter(learner.loader))
            learner.model(x).mean().backward()
        with pytest.raises(UsageError, match="cannot be accumulated"):
            learner.optimizer.step()
        with pytest.raises(UsageError, match="weight has changed without noise"):
            learner.steps(1, learner.plain, learner.old_loader)
        with pytest.raises(UsageError, match="weight has changed without noise"):
            learner.peer.close()
        assert not learner.peer.global_model().weight.any()
        with pytest.raises(UsageError, match="is closed"):
            learner.steps(1)


def test_make_private_is_needed_and_checks_its_arguments(tmp_path):
    model, samples = nn.Linear(2, 1), TensorDataset(torch.zeros(8, 2))
    optimizer, loader = torch.optim.SGD(model.parameters()), DataLoader(samples, batch_size=2)
    with Team(tmp_path, SAMPLE) as team:
        peer = team.add(0, model=model)
        with pytest.raises(UsageError, match=r"peer\.make_private"):
            peer.step()
        with pytest.raises(UsageError, match="no sampler"):
            peer.make_private(optimizer, DataLoader(samples, sampler=SubsetRandomSampler([1])))
        with pytest.raises(UsageError, match=r"privacy\.delta.*1 / 200000"):
            peer.make_private(optimizer, DataLoader(TensorDataset(torch.zeros(200_000, 2))))
        with pytest.raises(UsageError, match="all trained parameters"):
            peer.make_private(torch.optim.SGD([model.bias]), loader)
        peer.make_private(optimizer, loader)
        with pytest.raises(UsageError, match="called already"):
            peer.make_private(optimizer, loader)
        with pytest.raises(UsageError, match="expected 'sample'"):
            team.add(1, options=NODE).make_private(optimizer, loader)
        normed = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
        with pytest.raises(UsageError, match="mixes samples"):
            team.add(2, model=normed, options=SAMPLE | {"model.local": ["1.*"]})


def test_the_global_model_and_the_closed_one_have_no_hooks(tmp_path):
    with Team(tmp_path, SAMPLE) as team:
        learner = Learner(team)
        learner.steps(2)
        copied = learner.peer.global_model()
        learner.steps(1)
        learner.peer.close()
        for model in (copied, learner.model):
            model(torch.ones(1, SIZE)).sum().backward()
            assert not hasattr(model.weight, "grad_sample")
            assert b"opacus" not in pickle.dumps(model)


# Both.


def test_the_same_global_seeds_give_other_noise_and_batches(tmp_path):
    found = []
    with Team(tmp_path) as team, torch.random.fork_rng():
        for _ in range(2):
            torch.manual_seed(0)
            team.add(1, model=Tally(SIZE), options=NODE)
            train(team, 1, 0.0)
            learner = Learner(team, options=SAMPLE)
            learner.steps(1)
            noises = team.models[1].counts.detach(), learner.model.weight.detach()[0]
            found.append((*noises, [*learner.loader.batch_sampler]))
            team.remove(0)
            team.remove(1)
    node, sample, batches = zip(*found, strict=True)
    assert batches[0] != batches[1]
    for pair in (node, sample):
        assert torch.corrcoef(torch.stack(pair))[0, 1].abs() < 0.05


def test_bad_budgets_are_refused_and_a_missing_file_is_named(tmp_path, caplog):
    with Team(tmp_path, NODE) as team:
        team.add(0, spent=tmp_path / "a")
        team.add(1, spent=tmp_path / "a")
        assert "a restart forgets" not in caplog.text
        train(team, 0, 1.0)
        with pytest.raises(UsageError, match="one for each peer"):
            train(team, 1, 1.0)
        assert not team.peers[1].global_model().counts.any()
        for text, arguments in {
            "needs privacy.trainings": {"options": planned("node", 0)},
            "always draws its noise": {"options": NODE | {"privacy.randomness": "seed"}},
            "needs privacy.unit": {"options": TIMES, "spent": tmp_path / "b"},
            "expected the same unit": {"options": SAMPLE, "spent": tmp_path / "a"},
            "no Peer has written it": {"spent": team.key},
            "cannot be written": {"spent": tmp_path / "no" / "folder"},
        }.items():
            with pytest.raises(UsageError, match=text):
                team.add(2, **arguments)
        team.add(3)
        assert "a restart forgets" in caplog.text


# Between two steps.


@pytest.fixture
def send_signal():
    """Sends SIGTERM, and waits until it has reached a handler that lets the loop go on."""
    handled = []

    def send():
        signal.raise_signal(signal.SIGTERM)
        wait_until(lambda: handled, DEADLINE_S, "the handler has run")

    previous = signal.signal(signal.SIGTERM, lambda *_: handled.append(True))
    yield send
    signal.signal(signal.SIGTERM, previous)


def test_a_signal_without_a_further_step_saves_a_clipped_update_with_noise(tmp_path, send_signal):
    options = NODE | NO_ROUNDS | {"privacy.noise": 1e-3, "privacy.clip_norm": 1e3}
    with Team(tmp_path, options) as team:
        peer = team.add(0, model=Tally(SIZE), checkpoint=tmp_path / "state")
        counts = team.models[0].counts.data
        counts[0] += 1e6
        peer.step()
        send_signal()
        saved = read_latest(tmp_path / "state", "")
        (values,) = saved.fragments
        assert saved.progress == 1
        assert values[0] == pytest.approx(1e3, abs=7)
        assert values[1:].std() == pytest.approx(1.0, rel=0.04)
        assert counts[0] == 1e6, "the loop may be using its model"
        peer.close()
        assert counts.tolist() == pytest.approx(values.tolist(), abs=1e-3)
        assert peer.epsilon == by_opacus((1e-3, 1, 1))


def test_a_signal_saves_only_what_the_private_optimizer_has_made(tmp_path, send_signal):
    with Team(tmp_path, SAMPLE | NO_ROUNDS) as team:
        learner = Learner(team, checkpoint=tmp_path / "state")
        learner.steps(3)
        weights = learner.model.weight.data
        with_noise = weights.clone()
        weights += 1e-3
        send_signal()
        weights.copy_(with_noise)
        saved = read_latest(tmp_path / "state", "")
        assert saved.progress == 3
        assert saved.fragments[0].tolist() == with_noise.flatten().tolist()


# The budget beside the checkpoint.


def spend_one(team, number=0, **arguments):
    """Returns the epsilon after a life with one training."""
    with team.add(number, **arguments) as peer:
        team.models[number].counts.data += 1
        peer.step()
    return peer.epsilon


@pytest.mark.smoke
def test_the_budget_lasts_over_restarts_stages_and_trials(tmp_path):
    with Team(tmp_path, NODE | NO_ROUNDS) as team:
        lives = [{"trial": 1}, {}, {}, {"stage": 1}, {"trial": 2}]
        for count, arguments in enumerate(lives, 1):
            epsilon = spend_one(team, checkpoint=tmp_path / "state", **arguments)
            assert epsilon == by_opacus((2.0, 1, count))


def test_a_limit_needs_a_place_for_the_count_and_holds_after_a_restart(tmp_path):
    with Team(tmp_path, planned("node", 1) | NO_ROUNDS) as team:
        with pytest.raises(UsageError, match=r"privacy.epsilon = 4.0 .*`checkpoint`.*`spent`"):
            team.add(0)
        assert spend_one(team, checkpoint=tmp_path / "state") == pytest.approx(4, rel=0.01)
        assert not team.add(0, checkpoint=tmp_path / "state").has_budget


def test_a_new_address_begins_no_budget_beside_that_of_a_peer_that_has_gone(tmp_path):
    folders = {"checkpoint": tmp_path / "state/{peer}"}
    with Team(tmp_path, NODE | NO_ROUNDS) as team:
        spend_one(team, **folders)
        with pytest.raises(UsageError, match="budget of a peer that does not run"):
            team.add(1, **folders)
        assert team.add(0, **folders).epsilon == by_opacus((2.0, 1, 1))
        assert team.add(1, [0], **folders).epsilon == 0
