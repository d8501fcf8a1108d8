"""Two peers with different data learn as well in 4 and 2 bits as in float32."""

import functools
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import torch
from support.peer.peers import Team
from torch import nn

STEPS, WORDS, WIDTH, CLASSES = 150, 128, 24, 4


class Lora(nn.Module):
    def __init__(self):
        super().__init__()
        self.frozen = nn.Linear(WORDS, CLASSES).requires_grad_(False)
        self.adapter = nn.Sequential(nn.Linear(WORDS, 4, False), nn.Linear(4, CLASSES, False))
        nn.init.zeros_(self.adapter[1].weight)

    def forward(self, features):
        return self.frozen(features) + self.adapter(features)


def perceptron(*middle):
    return nn.Sequential(nn.Linear(WORDS, WIDTH), *middle, nn.ReLU(), nn.Linear(WIDTH, CLASSES))


def embedding():
    """No word has a row in the second half."""
    return nn.Sequential(nn.Embedding(2 * WORDS, WIDTH, sparse=True), nn.Linear(WIDTH, CLASSES))


MODELS = {
    "BatchNorm": lambda: perceptron(nn.BatchNorm1d(WIDTH)),
    "embedding": embedding,
    "LoRA": Lora,
    "bfloat16": lambda: perceptron().bfloat16(),
}


def model_of(kind):
    torch.manual_seed(0)
    return MODELS[kind]()


def loss_of(kind, model, words):
    features = torch.eye(WORDS, dtype=next(model.parameters()).dtype)[words]
    scores = model(words if kind == "embedding" else features)
    return nn.functional.cross_entropy(scores.float(), words % CLASSES)


def train(kind, model, half, step):
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    generator = torch.Generator().manual_seed(half)
    for _ in range(STEPS):
        words = torch.randint(WORDS // 2, (16,), generator=generator) + half * WORDS // 2
        optimizer.zero_grad()
        loss_of(kind, model, words).backward()
        optimizer.step()
        step()


@functools.cache
def models_of_team(kind, codec):
    def take_part(number):
        with team.peers[number] as peer:
            train(kind, team.models[number], number, peer.step)

    with tempfile.TemporaryDirectory() as folder, Team(Path(folder), {"rule.codec": codec}) as team:
        for number in range(2):
            team.add(number, [0][:number], model_of(kind), wait=True, linger=60)
        with ThreadPoolExecutor(2) as pool:
            [*pool.map(take_part, range(2))]
    return team.models[0], team.models[1]


@pytest.mark.parametrize("codec", ["int4", "int2"])
@pytest.mark.parametrize("kind", MODELS)
def test_few_bits_keep_the_gain_over_one_process_and_give_equal_bits(kind, codec):
    alone = model_of(kind)
    train(kind, alone, 0, lambda: None)
    exact, _ = models_of_team(kind, "none")
    first, second = models_of_team(kind, codec)
    alone_loss, exact_loss, loss = (
        loss_of(kind, model.eval(), torch.arange(WORDS)).item() for model in (alone, exact, first)
    )
    assert exact_loss < alone_loss / 4
    assert alone_loss - loss > 0.95 * (alone_loss - exact_loss)
    torch.testing.assert_close(first.state_dict(), second.state_dict(), rtol=0, atol=0)


def test_rows_that_no_peer_has_used_keep_their_bits():
    trained, _ = models_of_team("embedding", "int2")
    assert torch.equal(trained[0].weight[WORDS:], model_of("embedding")[0].weight[WORDS:])
