"""Sites of real gloo ranks on loopback, and the programs that these ranks run.

A program is a function of this file. It gets its Place, and returns what JSON can hold.
"""

from __future__ import annotations

import contextlib
import datetime
import hashlib
import json
import logging
import signal
import sys
import time
from pathlib import Path
from typing import NamedTuple
from unittest import mock

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

import torch
from support import launch
from support.peer.peers import DEADLINE_S, Tally, free_address
from support.peer.training.observed_models import Odd, advanced, assert_has_seen
from torch import distributed, nn

import healmpi
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.transport.tcp.key import write_key

LOOPBACK = {"GLOO_SOCKET_IFNAME": "lo"}


class Sites(contextlib.ExitStack):
    """Starts sites, of which the first founds the team. All are killed at the end of `with`."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.addresses = []
        self._processes = []
        write_key(folder / "team.key")

    def reserve(self):
        """The address of a further site, which the test may run itself."""
        self.addresses.append(free_address())
        self._processes.append([])
        return self.addresses[-1]

    def start(self, program, count, group_timeout_s=DEADLINE_S, **arguments):
        self.reserve()
        site = len(self.addresses) - 1
        for rank in range(count):
            place = Place(site, rank, count, self.addresses, group_timeout_s)
            words = [program.__name__, json.dumps(place), json.dumps(arguments)]
            process = launch.start_forked(
                [launch.python(), __file__, *words],
                self.folder,
                FORK_SERVER_IMPORTS="pytest torch._dynamo torch.distributed.fsdp",
                **LOOPBACK,
            )
            self.callback(end, process)
            self._processes[site].append(process)

    def terminate(self, site, rank):
        self._processes[site][rank].terminate()

    def ends(self, site):
        return [launch.finish(process, 2 * DEADLINE_S) for process in self._processes[site]]

    def results(self, site):
        """What the program has returned on each rank."""
        ends = self.ends(site)
        assert all(done.code == 0 for done in ends), "\n".join(done.err for done in ends)
        return [json.loads(done.out.splitlines()[-1]) for done in ends]


def end(process):
    if process.returncode is None:
        launch.finish(process, 0)


class Place(NamedTuple):
    site: int
    rank: int
    count: int
    addresses: list[str]
    group_timeout_s: float

    def peer(self, model, **arguments):
        usual = {
            "listen": self.addresses[self.site],
            "join": self.addresses[:1] if self.site else None,
            "key": "team.key",
            "linger": DEADLINE_S,
            "timeout": DEADLINE_S,
            "process_group": distributed.group.WORLD if self.count > 1 else None,
        }
        return healmpi.Peer(model, **usual | arguments)

    def meet(self, name, count):
        """Wait until so many processes have come here."""
        Path(f"{name}-{self.site}-{self.rank}").touch()
        launch.wait_until(lambda: len([*Path().glob(f"{name}-*")]) >= count, DEADLINE_S, name)


class Network(nn.Module):
    """It has tied, frozen, local and tiny tensors, odd sizes, BatchNorm, and several fragments."""

    def __init__(self, seed):
        super().__init__()
        torch.manual_seed(0)
        self.frozen = nn.Linear(7, 7).requires_grad_(False)
        torch.manual_seed(seed)
        self.embedding = nn.Embedding(11, 7)
        self.norm = nn.BatchNorm1d(7)
        self.wide = nn.Sequential(nn.Linear(7, 1500), nn.Linear(1500, 1501), nn.Linear(1501, 7))
        self.home = nn.Linear(7, 7)
        self.head = nn.Linear(7, 11, bias=False)
        self.head.weight = self.embedding.weight
        self.counts = nn.Parameter(torch.zeros(1, 2))

    def forward(self, tokens, site):
        """The loss. A step of SGD raises counts[0, site] by its learning rate."""
        hidden = self.norm(self.frozen(self.embedding(tokens)))
        logits = self.head(self.home(self.wide(hidden)))
        return nn.functional.cross_entropy(logits.float(), tokens) - self.counts[0, site]


def spread(model, kind):
    """The model as the ranks of this site train it."""
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard
    from torch.distributed.tensor import Shard

    if kind == "alone":
        return model
    if kind == "ddp":
        return nn.parallel.DistributedDataParallel(model)
    count = distributed.get_world_size()
    shape = (2, count // 2) if kind == "hybrid" else (count,)
    mesh = init_device_mesh("cpu", shape, mesh_dim_names=("copies", "shards")[-len(shape) :])

    def by_columns(parameter):
        return Shard(1) if kind == "columns" and parameter.shape == (1501, 1500) else None

    for layer in getattr(model, "wide", ()):
        fully_shard(layer, mesh=mesh, shard_placement_fn=by_columns)
    return fully_shard(model, mesh=mesh)


def whole(tensor):
    return tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor


def digest_of(tensor):
    octets = whole(tensor.detach()).contiguous().view(-1).view(torch.uint8)
    return hashlib.sha256(octets.numpy()).hexdigest()[:12]


def digests_of(model):
    return {name: digest_of(tensor) for name, tensor in model.state_dict().items()}


def error_of(call):
    try:
        call()
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    return None


@contextlib.contextmanager
def warnings_of_healmpi():
    texts = []
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda record: texts.append(record.getMessage())
    logging.getLogger("healmpi").addHandler(handler)
    yield texts
    logging.getLogger("healmpi").removeHandler(handler)


# The programs.

RATE = 2**-6


def train(place, kind, processes, dtype="float32"):
    """Train a Network until it has steps of the other site, and evaluate it now and then."""
    model = Network(seed=place.site).to(getattr(torch, dtype))
    model.norm.num_batches_tracked += 100 * (1 - place.site)
    trained = spread(model, kind)
    optimizer = torch.optim.SGD(trained.parameters(), lr=RATE)
    torch.manual_seed(10 * place.site + place.rank)
    trace = []
    options = {"model.local": ["home.*"], "rule.step": "mean"}  # whichever site is slower
    with warnings_of_healmpi() as warnings, place.peer(trained, options=options) as peer:
        first = digests_of(model)
        place.meet("joined", processes)
        while len(trace) < 8 or whole(model.counts)[0, 1 - place.site] == 0:
            optimizer.zero_grad()
            trained(torch.randint(11, (4,)), place.site).backward()
            optimizer.step()
            peer.step()
            parameters = [digest_of(parameter) for parameter in model.parameters()]
            trace.append([parameters, peer.round, peer.is_hub, peer.members, peer.progress])
        tokens = torch.arange(11)
        with torch.no_grad():
            trained.eval()(tokens, 0)  # FSDP now keeps gathered copies of some parameters
    with torch.no_grad():
        loss = float(trained(tokens, 0))
        plain = Network(seed=0).to(getattr(torch, dtype)).eval()
        plain.load_state_dict({name: whole(value) for name, value in model.state_dict().items()})
    return {
        "first": first,
        "trace": trace,
        "last": digests_of(model),
        "counts": plain.counts[0].tolist(),
        "losses": [loss, plain(tokens, 0).item()],
        "warnings": warnings,
    }


class Lookahead(torch.optim.Optimizer):
    """It trains weights in its state, and overwrites the model from them."""

    def __init__(self, parameters):
        super().__init__(parameters, {})

    @torch.no_grad()
    def step(self):
        for parameter in self.param_groups[0]["params"]:
            slow = self.state[parameter].setdefault("slow", parameter.detach().clone())
            parameter.copy_(slow.sub_(parameter.grad))


class Counter(Tally):
    """A step of SGD with the rate 1 raises the entry of its site by 1."""

    def forward(self, site):
        return -self.counts[site]


def count(place, kind, processes, samples=None, has_slow_weights=False, **arguments):
    """Make 40 steps with a Counter. Then, without learning, wait for some further rounds."""
    model = Counter(size=2)
    trained = spread(model, kind)
    optimizer = (Lookahead if has_slow_weights else sgd)(trained.parameters())
    with place.peer(trained, **arguments) as peer:
        place.meet("joined", processes)
        seen = []
        while len(seen) < 40 or seen[-20][1 - place.site] == 0:
            optimizer.zero_grad()
            trained(place.site).backward()
            optimizer.step()
            seen.append(whole(model.counts).tolist())
            peer.step(samples and samples[place.rank])
            peer.record(rank=place.rank)
            time.sleep(0.01)
    return {"seen": seen, "last": whole(model.counts).tolist(), "epsilon": peer.epsilon}


def sgd(parameters):
    return torch.optim.SGD(parameters, lr=1.0)


def step_with_adam(place, kind, progress):
    """Make three steps that raise both entries of a Counter, and so both of its shards."""
    model = Counter(size=2)
    trained = spread(model, kind)
    optimizer = torch.optim.Adam(trained.parameters(), lr=1.0)
    with place.peer(trained, progress=progress, options={"learner.local_steps": 1000}) as peer:
        for _ in range(3):
            optimizer.zero_grad()
            trained([0, 1]).sum().backward()
            optimizer.step()
            peer.step()
        return whole(model.counts).tolist()


def count_until_sigterm(place, kind, last_steps_s):
    """No round begins, so only a shutdown submits steps. The handler is a collective, as
    Lightning's is, so it must run at the same point on all ranks.
    """
    model = Counter(size=2)
    trained = spread(model, kind)
    optimizer = sgd(trained.parameters())
    handled = []
    signal.signal(signal.SIGTERM, lambda *_: handled.append(saved_on_first_rank(place)))
    options = {"learner.local_steps": 10**6}
    with place.peer(trained, options=options, checkpoint="saved") as peer:
        trace = []
        while not handled:
            if len(trace) == 5:
                place.meet("training", place.count)
                launch.wait_until(Path("signalled").exists, DEADLINE_S, "SIGTERM")
            time.sleep(last_steps_s if len(trace) >= 5 else 0)
            optimizer.zero_grad()
            trained([0, 1]).sum().backward()
            optimizer.step()
            peer.step()
            trace.append(peer.progress)
    return {"trace": trace, "handled": handled}


def saved_on_first_rank(place):
    """The progress and the values of the checkpoint."""
    saved = [None]
    if place.rank == 0:
        state = read_latest(Path("saved"), "checkpoint")
        saved = [[state.progress, state.fragments[0].tolist()]]
    distributed.broadcast_object_list(saved)
    return saved[0]


def resume(place, kind, **arguments):
    """The progress and the values with which a Counter begins. It then makes three steps."""
    model = Counter(size=2)
    trained = spread(model, kind)
    optimizer = sgd(trained.parameters())
    with place.peer(trained, **arguments) as peer:
        start = [peer.progress, whole(model.counts).tolist()]
        for _ in range(3):
            optimizer.zero_grad()
            trained([0, 1]).sum().backward()
            optimizer.step()
            peer.step()
    return start


def count_broadcasts(place):
    """Those of ten steps in which nothing is due."""
    with place.peer(Tally(), options={"learner.local_steps": 10**6}) as peer:
        peer.step()
        with mock.patch.object(
            Ranks, "broadcast", autospec=True, side_effect=Ranks.broadcast
        ) as spy:
            for _ in range(10):
                peer.step()
    return spy.call_count


def report_samples(place):
    """The numbers that reach the first rank's loop, and the errors of bad ones."""
    from healmpi.peer.training.loop import Loop

    with (
        mock.patch.object(Loop, "step", autospec=True, side_effect=Loop.step) as spy,
        place.peer(Tally(), options={"rule.weighting": "samples"}) as peer,
    ):
        peer.step(samples=10**place.rank)
        errors = [
            error_of(lambda: peer.step(samples=-1 if place.rank == 1 else 5)),
            error_of(lambda: peer.step(samples=2**21)),
        ]
        peer.step(samples=torch.tensor(2))
    reported = [call.args[1] for call in spy.call_args_list]
    return {"reported": reported, "errors": errors}


def use_up_budget(place):
    model = Counter(size=50)
    trained = spread(model, "ddp")
    optimizer = sgd(trained.parameters())
    options = {
        "privacy.unit": "node",
        "privacy.epsilon": 3,
        "privacy.trainings": 3,
        "learner.local_steps": 2,
        "clock.period_s": 0.02,
    }
    trace = []
    with place.peer(trained, options=options, spent="spent") as peer:
        while peer.has_budget:
            optimizer.zero_grad()
            trained(0).backward()
            optimizer.step()
            peer.step()
            trace.append([digest_of(model.counts), peer.epsilon])
        error = error_of(peer.step)
    return {"trace": trace, "error": error, "last": model.counts.tolist()}


def copy_global_model(place, kind):
    model = Counter(size=2, start=3.0)
    trained = spread(model, kind)
    options = {"learner.local_steps": 1000}
    with place.peer(trained, options=options) as peer:
        if kind != "ddp":
            return error_of(peer.global_model)
        trained(0).backward()
        sgd(trained.parameters()).step()
        peer.step()
        during = peer.global_model().module.counts.tolist()
    if place.rank == 0:
        return [during]
    return [during, peer.global_model().module.counts.tolist()]


def be_refused(place):
    """The error of each bad call, by its name. The group must still work after each."""
    rank = place.rank
    singles = [distributed.new_group([number]) for number in range(place.count)]
    gone = distributed.new_group()
    distributed.destroy_process_group(gone)
    private = {"privacy.unit": "sample", "privacy.noise": 1.0}
    calls = {
        "no listen": lambda: place.peer(Tally(), listen=None),
        "no key": lambda: place.peer(Tally(), key="missing.key"),
        "bad option": lambda: place.peer(Tally(), options={"rule.weighting": "height"}),
        "bad pattern": lambda: place.peer(Tally(), options={"model.local": ["head.*"]}),
        "sample": lambda: place.peer(Tally(), options=private),
        "no group": lambda: place.peer(Tally(), process_group="WORLD"),
        "destroyed": lambda: place.peer(Tally(), process_group=gone),
        "other shapes": lambda: place.peer(Tally(size=3 + rank)),
        "one has no module": lambda: place.peer("model" if rank else Tally()),
        "not DDP's": lambda: place.peer(spread(Counter(), "ddp"), process_group=singles[rank]),
        "not FSDP's": lambda: place.peer(spread(Counter(), "fsdp"), process_group=singles[rank]),
        "FSDP alone": lambda: place.peer(spread(Counter(), "fsdp"), process_group=None),
    }
    return {name: error_of(call) for name, call in calls.items()}


def wait_for_nobody(place, address):
    distributed.barrier()
    return error_of(lambda: place.peer(Tally(), join=address, timeout=1.5 * place.group_timeout_s))


def close_at_once(place):
    model = Tally(size=2)
    with place.peer(model):
        Path("closing").touch()
    return model.counts.tolist()


def fail(place, how):
    with place.peer(Tally()) as peer:
        peer.step()
        if how == "thread" and place.rank == 0:
            peer._session._first._member.shared.failure = OSError("no buffers")
        if how == f"rank {place.rank}" or how == "all":
            raise ZeroDivisionError
        if how == "one step more" and place.rank == 0:
            return None
        peer.step()
    return None


def without_group(place, has_own_group):
    singles = [distributed.new_group([number]) for number in range(place.count)]
    group = singles[place.rank] if has_own_group else None
    model = nn.parallel.DistributedDataParallel(Counter(), process_group=group)
    with warnings_of_healmpi() as warnings:
        if place.rank == 0:
            try:
                with place.peer(nn.Sequential(model), process_group=None) as peer:
                    peer.step()
            except healmpi.UsageError as error:
                return {"refusal": str(error)}
    return warnings


def with_teacher(start=0.0):
    model = Counter(size=2)
    model.teacher = nn.Parameter(torch.full((5, 3), start), requires_grad=False)
    return model


def take_teacher(place):
    model = spread(with_teacher(), "fsdp")
    with place.peer(model, linger=0):
        return whole(model.teacher).tolist()


def take_ranges(place, is_sharded, is_fresh):
    model = Odd() if is_fresh else advanced(8.0)
    with place.peer(spread(model, "fsdp") if is_sharded else model, linger=0) as peer:
        assert_has_seen(model.state_dict(), 3.0)
        model.advance(5.0 + place.rank)
        peer.step()
    return model.channels.tolist()


def change_teacher(place):
    model = spread(with_teacher(), "fsdp")
    with warnings_of_healmpi() as warnings, place.peer(model):
        place.meet("joined", 4)
        model.teacher.to_local().add_(place.site * place.rank)
    return warnings


def main():
    torch.set_num_threads(1)
    place = Place(*json.loads(sys.argv[2]))
    if place.count > 1:
        place.meet(f"started{place.site}", place.count)
        distributed.init_process_group(
            "gloo",
            init_method=Path(f"rendezvous{place.site}").absolute().as_uri(),
            rank=place.rank,
            world_size=place.count,
            timeout=datetime.timedelta(seconds=place.group_timeout_s),
        )
    result = globals()[sys.argv[1]](place, **json.loads(sys.argv[3]))
    print(json.dumps(result), flush=True)
    place.meet(f"ended{place.site}", place.count)


if __name__ == "__main__":
    main()
