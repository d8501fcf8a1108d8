"""Two peers train networks with frozen parts, statistics, tied weights or little precision."""

import pytest
import torch
from support.peer.peers import Team
from torch import nn

from healmpi.settings import UsageError


class Words(nn.Module):
    """Only peer n trains entry n of `own`, which so shows its steps."""

    def __init__(self):
        super().__init__()
        self.own = nn.Parameter(torch.zeros(2))
        self.words, self.norm, self.out = nn.Embedding(8, 4), nn.BatchNorm1d(4), nn.Linear(4, 8)

    def forward(self, tokens):
        return self.out(self.norm(self.words(tokens)))


def frozen():
    net = Words()
    nn.init.eye_(net.words.weight).requires_grad_(False)
    return net


def tied():
    net = Words()
    net.out.weight = net.words.weight
    return net


def lora(base_seed=0):
    peft = pytest.importorskip("peft")
    with torch.random.fork_rng():
        torch.manual_seed(base_seed)
        base = Words()
    net = peft.get_peft_model(base, peft.LoraConfig(r=2, target_modules=["out"]))
    net.own.requires_grad_(True)
    return net


def train(team, batches):
    """Train until each model has steps of the other peer. batches: how many make a step."""
    nets = team.models
    optimizers = {n: torch.optim.SGD(net.parameters(), lr=0.05) for n, net in nets.items()}
    counts = iter(range(1, 10**9))

    def trains_and_has_mixed():
        count = next(counts)
        for number, net in nets.items():
            tokens = torch.arange(4) + 4 * number
            (nn.functional.cross_entropy(net(tokens), tokens) - net.own[number]).backward()
            if count % batches == 0:
                assert net.own.grad[number] == -batches  # the peer has left the sum alone
                optimizers[number].step()
                optimizers[number].zero_grad()
        return all((net.own > 0).all() for net in nets.values())

    team.until(trains_and_has_mixed)


@pytest.mark.parametrize(
    ("make", "batches"),
    [(Words, 1), (frozen, 1), (tied, 1), (lora, 1), (lambda: Words().bfloat16(), 1), (Words, 3)],
    ids=["batch norm", "frozen", "tied", "lora", "bfloat16", "accumulation"],
)
def test_two_peers_mix_and_end_with_their_global_model(make, batches, tmp_path):
    with Team(tmp_path) as team:
        nets = make(), make()
        first = {name: one.clone() for name, one in nets[0].state_dict().items()}
        peers = [team.add(n, through=range(n), model=nets[n], linger=90) for n in range(2)]
        train(team, batches)
        team.finish()
    common = peers[1].global_model()
    assert type(common) is type(nets[1])
    for name, one in common.state_dict(keep_vars=True).items():
        own = nets[1].state_dict(keep_vars=True)[name]
        if isinstance(one, nn.Parameter) and not one.requires_grad:
            assert one is own and torch.equal(one, first[name])
        elif one.is_floating_point():
            assert one is not own and one.dtype == first[name].dtype
            assert not torch.equal(one, first[name]), name
            for other in (*nets, peers[0].global_model()):
                tolerance = 2 * torch.finfo(one.dtype).eps + 1e-5
                found = other.state_dict()[name]
                torch.testing.assert_close(found, one.detach(), rtol=tolerance, atol=tolerance)
    assert (common.norm.running_var > 0).all()
    assert (common.out.weight is common.words.weight) == (make is tied)
    assert common.eval()(torch.arange(8)).isfinite().all()


def test_only_adapters_travel_and_another_base_is_named(tmp_path):
    with Team(tmp_path) as team:
        peer = team.add(0, model=lora())
        adapters, own, statistics = 2 * 4 + 8 * 2, 2, 2 * 4
        assert len(peer._session.common) == adapters + own + statistics
        with pytest.raises(
            UsageError, match=r"frozen base_model\.model\.words\.weight is \w+ here"
        ):
            team.add(1, through=[0], model=lora(base_seed=1))
        team.add(2, through=[0], model=lora())
        torch.testing.assert_close(team.models[2].state_dict(), team.models[0].state_dict())


def test_a_module_that_refers_to_its_peer_has_a_global_model(tmp_path):
    with Team(tmp_path) as team:
        net = Words()
        net.peer = team.add(0, model=net)
        assert torch.equal(net.peer.global_model().out.weight, net.out.weight)
