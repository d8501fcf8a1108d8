"""A training on any device, whose result plain torch gives on the CPU.

    python device_loops.py BACKEND KIND RANK COUNT ADDRESS

runs it as a rank of a site that joins the peer at ADDRESS, and writes RANK.pt.
"""

import datetime
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

import torch
from support.peer.peers import DEADLINE_S
from torch import distributed, nn

import healmpi

STEPS = 6
RATE = 0.1


def network(seed):
    """It has frozen parameters and an integer buffer too."""
    torch.manual_seed(0)
    frozen = nn.Linear(7, 7).requires_grad_(False)
    torch.manual_seed(seed)
    net = nn.Sequential(frozen, nn.Linear(7, 5), nn.Tanh(), nn.Linear(5, 3))
    net.register_buffer("seed", torch.tensor(seed))
    return net


def train(net, optimizer, device, after_step):
    for _ in range(STEPS):
        optimizer.zero_grad()
        (net(torch.eye(7, device=device)) - 1).square().mean().backward()
        optimizer.step()
        after_step()


def spread(net, kind, device):
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    if kind == "ddp":  # the current GPU stays the first, so the Peer must follow the model
        return nn.parallel.DistributedDataParallel(net)
    torch.get_device_module(device.type).set_device(device)
    return fully_shard(net, mesh=init_device_mesh(device.type, (distributed.get_world_size(),)))


def state_on_host(net):
    return {
        name: (value.full_tensor() if hasattr(value, "full_tensor") else value).cpu()
        for name, value in net.state_dict().items()
    }


def run_rank(backend, kind, rank, count, address):
    device = torch.device(f"cuda:{rank}" if backend == "nccl" else "cpu")
    distributed.init_process_group(
        backend,
        init_method=Path("rendezvous").absolute().as_uri(),
        rank=int(rank),
        world_size=int(count),
        timeout=datetime.timedelta(seconds=DEADLINE_S),
    )
    net = network(seed=2).to(device)
    trained = spread(net, kind, device)
    optimizer = torch.optim.SGD(trained.parameters(), RATE)
    with healmpi.Peer(
        trained,
        optimizer=optimizer,
        process_group=distributed.group.WORLD,
        join=address,
        key="team.key",
        timeout=DEADLINE_S,
        linger=2,  # the founder stays, so the first rank sends heartbeats for so long
    ) as peer:
        train(trained, optimizer, device, peer.step)
    torch.save(state_on_host(net), f"{rank}.pt")
    distributed.destroy_process_group()


if __name__ == "__main__":
    run_rank(*sys.argv[1:])
