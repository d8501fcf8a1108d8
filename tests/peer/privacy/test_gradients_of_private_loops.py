"""A private Peer makes the steps of plain torch, or refuses the loop and names the layer."""

import copy

import pytest
import torch
from support.peer.privacy.private_loops import (
    FAINT,
    Apply,
    private_loop,
    train_privately,
    usual_step,
    weights_of,
)
from torch import nn
from torch.nn.functional import cross_entropy, linear

from healmpi import UsageError
from healmpi.learning.privacy.accounting import Spending, epsilon_of

pytest.importorskip("opacus")
pytestmark = pytest.mark.filterwarnings("ignore:Full backward hook is firing")


@pytest.fixture(autouse=True)
def seeded():
    with torch.random.fork_rng():
        torch.manual_seed(0)
        yield


def perceptron():
    return nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 2))


def numbers():
    return torch.randn(16, 6), torch.arange(16) % 2


def tokens():
    return torch.randint(9, (16, 5)), torch.arange(16) % 2


def assert_steps_of_torch(folder, model, samples, make_step, tolerance=1e-5):
    """make_step: returns a new step(model, optimizer, x, y), which may have a state."""
    plain = copy.deepcopy(model)
    start = weights_of(model)
    optimizer = torch.optim.SGD(plain.parameters(), lr=1.0)
    step = make_step()
    for _ in range(3):
        step(plain, optimizer, *samples)
    train_privately(folder, model, *samples, make_step(), steps=3)
    assert (weights_of(plain) - start).norm() > 0.1
    torch.testing.assert_close(weights_of(model), weights_of(plain), atol=tolerance, rtol=0)


def step_of(loss_of):
    def step(model, optimizer, x, y):
        optimizer.zero_grad()
        loss_of(model, x, y).backward()
        optimizer.step()

    return step


def squares(model):
    return sum(weight.square().sum() for weight in model.parameters())


def penalty_with_its_own_backward_pass(model, optimizer, x, y):
    model.zero_grad()
    (0.1 * squares(model)).backward()
    cross_entropy(model(x), y).backward()
    optimizer.step()


def penalty_added_in_place(model, x, y):
    loss = cross_entropy(model(x), y)
    for weight in model.parameters():
        loss += 0.01 * weight.abs().sum()
    return loss / 2


PENALTIES = {
    "none": usual_step,
    "squares": step_of(lambda model, x, y: cross_entropy(model(x), y) + 0.1 * squares(model)),
    "first": step_of(lambda model, x, y: model[0].weight.norm() / 9 + cross_entropy(model(x), y)),
    "in place": step_of(penalty_added_in_place),
    "apart": penalty_with_its_own_backward_pass,
}


@pytest.mark.parametrize("penalty", PENALTIES)
def test_a_penalty_on_the_weights_enters_the_step(penalty, tmp_path):
    assert_steps_of_torch(tmp_path, perceptron(), numbers(), lambda: PENALTIES[penalty])


def test_a_penalty_is_not_clipped(tmp_path):
    model = perceptron()
    start = weights_of(model)
    options = FAINT | {"privacy.clip_norm": 1e-6}
    train_privately(tmp_path, model, *numbers(), PENALTIES["squares"], options=options)
    torch.testing.assert_close(weights_of(model), 0.8 * start, atol=1e-5, rtol=0)


@pytest.mark.parametrize(
    "term",
    [
        lambda model, x, loss: loss.detach() * model[0].weight.sum(),
        lambda model, x, loss: (x @ model[0].weight.T).mean(),
        lambda model, x, loss: (loss + model[0].weight.sum()).square(),
    ],
)
def test_a_penalty_that_depends_on_samples_is_refused(term, tmp_path):
    def loss_of(model, x, y):
        loss = cross_entropy(model(x), y)
        return loss + term(model, x, loss)

    model = perceptron()
    start = weights_of(model)
    with pytest.raises(UsageError, match=r"0\.weight of the layer 0 \(Linear\) meets the samples"):
        train_privately(tmp_path, model, *numbers(), step_of(loss_of))
    assert torch.equal(weights_of(model), start)


@pytest.mark.parametrize("unscales", [False, True])
def test_a_gradscaler_does_not_change_the_steps(unscales, tmp_path):
    def make_step():
        scaler = torch.amp.GradScaler("cpu", growth_interval=1)

        def step(model, optimizer, x, y):
            optimizer.zero_grad()
            scaler.scale(cross_entropy(model(x), y) + 0.1 * squares(model)).backward()
            if unscales:
                scaler.unscale_(optimizer)
            scaler.step(optimizer)
            scaler.update()

        return step

    assert_steps_of_torch(tmp_path, perceptron(), numbers(), make_step)


def test_autocast_gives_the_steps_of_torch_up_to_its_rounding(tmp_path):
    def loss_of(model, x, y):
        with torch.autocast("cpu", torch.bfloat16):
            return cross_entropy(model(x), y)

    assert_steps_of_torch(tmp_path, perceptron(), numbers(), lambda: step_of(loss_of), 0.02)


class Text(nn.Module):
    """An embedding that is used twice. how: by two calls, as a tied layer, or by its weight."""

    def __init__(self, how):
        super().__init__()
        self.how = how
        self.words = nn.Embedding(9, 4, padding_idx=0 if how == "called twice" else None)
        self.places = nn.Embedding(5, 4)
        self.out = nn.Linear(4, 9, bias=False)
        if how != "called twice":
            self.out.weight = self.words.weight

    def forward(self, x):
        places = torch.arange(5).expand(1 if self.how == "broadcast" else len(x), 5)
        hidden = self.words(x) + self.places(places)
        if self.how == "called twice":
            hidden = hidden * self.words(x.flip(1))
        hidden = hidden.tanh().mean(1)
        return linear(hidden, self.words.weight) if self.how == "by weight" else self.out(hidden)


@pytest.mark.parametrize("how", ["called twice", "tied"])
def test_a_reused_embedding_gets_its_whole_gradient(how, tmp_path):
    assert_steps_of_torch(tmp_path, Text(how), tokens(), lambda: usual_step)


@pytest.mark.parametrize(("how", "layer"), [("by weight", "words"), ("broadcast", "places")])
def test_an_embedding_that_opacus_gets_wrong_is_refused_by_name(how, layer, tmp_path):
    with pytest.raises(UsageError, match=rf"the layer {layer} \(Embedding\)"):
        train_privately(tmp_path, Text(how), *tokens())


@pytest.mark.parametrize(
    "mix", [lambda x: x - x.mean(0), lambda x: x.softmax(0), lambda x: x / x.detach().max()]
)
def test_a_layer_that_mixes_samples_is_refused_before_the_first_step(mix, tmp_path):
    model = nn.Sequential(nn.Linear(6, 8), Apply(mix), nn.Linear(8, 2))
    start = weights_of(model)
    with pytest.raises(UsageError, match=r"the layer 1 \(Apply\).* mixes the samples"):
        train_privately(tmp_path, model, *numbers())
    assert torch.equal(weights_of(model), start)


def test_dropout_passes_the_trial_and_its_generator_is_left_alone(tmp_path):
    model = nn.Sequential(nn.Linear(6, 8), nn.Dropout(), nn.Linear(8, 2))
    with private_loop(tmp_path, model, *numbers()) as (_, optimizer, loader):
        x, y = next(iter(loader))
        cross_entropy(model(x), y).backward()
        state = torch.get_rng_state()
        optimizer.step()
        assert torch.equal(torch.get_rng_state(), state)


def test_noise_below_the_rounding_of_16_bits_is_refused(tmp_path):
    x, y = numbers()
    with pytest.raises(UsageError, match=r"privacy\.noise.*0\.weight has the type torch\.bfloat16"):
        train_privately(tmp_path, perceptron().bfloat16(), x.bfloat16(), y)


def test_skipped_batches_spend_epsilon(tmp_path, caplog):
    """Whoever sees the steps of a loop that skips empty batches learns that the others were not."""
    model = perceptron()
    options = {"privacy.unit": "sample", "privacy.noise": 2.0}
    sizes = []
    with private_loop(tmp_path, model, *numbers(), options, 1) as (peer, optimizer, loader):
        while sizes.count(0) < 5 or not sizes[-1]:
            x, y = next(iter(loader))
            sizes.append(len(y))
            if len(y):
                usual_step(model, optimizer, x, y)
        assert peer.epsilon == epsilon_of([Spending(2.0, 1 / 16, len(sizes))], 1e-5)
    assert "skipped batches" in caplog.text
