"""Sites whose ranks are threads, compared with a model that one process holds whole."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from support.launch import wait_until
from support.peer.integrations.thread_ranks import on_ranks
from support.peer.peers import free_address
from torch import distributed, nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import DTensor, Partial, Replicate, Shard, distribute_tensor

from healmpi import Peer, UsageError
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.peer.integrations.sites import heartbeats, process_group, store_gather
from healmpi.peer.integrations.sites.commands import CommandChannel, SiteModel
from healmpi.peer.integrations.sites.parallelism import parallel_model_of
from healmpi.peer.integrations.sites.process_group import Ranks, check_alone, default_group
from healmpi.peer.protocol.schema import SchemaMismatch
from healmpi.peer.shared_state import Tuning
from healmpi.peer.stages.numbering import forget
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.own_statistics import OwnStatistics
from healmpi.transport.tcp.key import write_key

FIRST_VALUES = [*range(10)]

each_placement = pytest.mark.parametrize("placement", [None, Shard(0), Shard(1)], ids=str)


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(store_gather, "PIECE_VALUES", 3)


class Net(nn.Module):
    """Its vector is FIRST_VALUES. Two ranks cut its matrices unevenly."""

    def __init__(self, placement=None, dtype=torch.float32):
        super().__init__()
        weight = torch.arange(9, dtype=dtype).view(3, 3)
        frozen = -weight
        if placement is not None:
            mesh = init_device_mesh("cpu", (distributed.get_world_size(),))
            weight = distribute_tensor(weight, mesh, [placement])
            frozen = distribute_tensor(frozen, mesh, [placement])
        self.layer = nn.Module()
        self.layer.weight = nn.Parameter(weight)
        self.frozen = nn.Parameter(frozen, requires_grad=False)
        self.register_buffer("mean", torch.tensor([9.0]))
        self.register_buffer("count", torch.tensor(0))
        self.register_buffer("cache", torch.zeros(2), persistent=False)
        self.note = "first"

    def get_extra_state(self):
        return self.note

    def set_extra_state(self, state):
        self.note = state

    def shift(self, change):
        self.layer.weight.detach().add_(change)
        self.mean += change

    def values(self):
        return whole(self.layer.weight) + whole(self.mean)


def whole(tensor):
    gathered = tensor.full_tensor() if isinstance(tensor, DTensor) else tensor
    return gathered.flatten().tolist()


def world():
    return Ranks(distributed.group.WORLD)


@contextlib.contextmanager
def commanded(net):
    """Yields a collective function that calls work(SiteModel) on the first rank."""
    channel = CommandChannel(world())
    channel.parallel = parallel_model_of(net, [], channel.ranks)
    with contextlib.closing(SiteModel(channel.parallel, channel)) as model:
        yield lambda work: channel.together("step()", lambda: work(model))


# The process group.


def test_arrays_and_values_travel_in_pieces(monkeypatch):
    def work(rank):
        ranks = world()
        assert ranks.exchange("x" * rank) == ["", "x", "xx"]
        assert ranks.sum(np.array([rank, 2])).tolist() == [3, 6]
        if rank == 2:
            ranks.send(np.arange(5, dtype=np.float32), receiver=1)
        return ranks.receive(5, sender=2).tolist() if rank == 1 else None

    monkeypatch.setattr(process_group, "PIECE_VALUES", 2)
    assert on_ranks(work, 3)[1] == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("count", [1, 2])
def test_a_model_needs_a_group_if_it_is_sharded_or_has_replicas(count):
    def work(rank):
        sharded = Net(Shard(0))
        with pytest.raises(UsageError, match="it is sharded"):
            check_alone(sharded)
        assert default_group(sharded) is distributed.group.WORLD
        assert (default_group(Net()) is None) == (count == 1)
        replica = nn.parallel.DistributedDataParallel(nn.Linear(1, 1))
        refusal = pytest.raises(UsageError, match=r"one of 2 replicas.*process_group=")
        with refusal if count == 2 else contextlib.nullcontext():
            check_alone(replica)
        assert parallel_model_of(replica, [], world()).size == 2

    on_ranks(work, count)
    assert default_group(Net()) is None


def with_partial_sums(rank):
    mesh = init_device_mesh("cpu", (2,))
    return nn.ParameterList([DTensor.from_local(torch.ones(2), mesh, [Partial()])])


@pytest.mark.parametrize(
    ("model_of", "why"),
    [
        (
            lambda rank: nn.Linear(1, 1, bias=rank == 0),
            r"bias is \[1\] on rank 0 and missing on rank 1",
        ),
        (lambda rank: nn.Linear(1, 1).requires_grad_(rank == 0), "no parameter that is trained"),
        (with_partial_sums, "expected one cut"),
    ],
)
def test_all_ranks_refuse_a_model_that_one_cannot_share(model_of, why):
    def work(rank):
        with pytest.raises(UsageError, match=why):
            parallel_model_of(model_of(rank), [], world())

    on_ranks(work)


# Commands.


@pytest.mark.parametrize(
    ("error", "kind", "text"),
    [
        (UsageError("bad"), UsageError, "bad"),
        (SchemaMismatch("bad").between({"a": "1"}, {"a": "2"}), SchemaMismatch, "bad"),
        (OSError("bad"), RuntimeError, "rank 0 of process_group has failed: OSError: bad"),
    ],
)
def test_all_ranks_get_the_error_or_the_result_of_the_first(error, kind, text):
    def fail():
        raise error

    def work(rank):
        channel = CommandChannel(world())
        with pytest.raises(Exception, match="bad") as raised:
            channel.together("step()", fail)
        for result in 5, 5, 6:
            assert channel.together("step()", [result + rank].pop) == result
        assert not channel.has_lost_rank
        return raised.value

    first, second = on_ranks(work)
    assert first is error
    assert (type(second), str(second)) == (kind, text)
    assert getattr(second, "theirs", None) == getattr(error, "theirs", None)


def test_a_rank_that_makes_another_call_is_told_so():
    def work(rank):
        channel = CommandChannel(world())
        if rank == 0:
            channel.together("close()", lambda: None)
        else:
            with pytest.raises(UsageError, match=r"rank 1 .* step\(\), and rank 0 close\(\)"):
                channel.together("step()", lambda: None)

    on_ranks(work)


def test_the_first_rank_sends_heartbeats_while_it_waits(monkeypatch):
    broadcast = distributed.broadcast
    broadcasts = []

    def counted(*arguments):
        broadcast(*arguments)
        broadcasts.append(arguments)

    def wait():
        return wait_until(lambda: len(broadcasts) >= 6, 60, "three heartbeats")

    monkeypatch.setattr(distributed, "broadcast", counted)
    monkeypatch.setattr(heartbeats, "HEARTBEAT_INTERVAL_S", 0.005)
    results = on_ranks(lambda rank: CommandChannel(world()).together("close()", wait, True))
    assert results == [True, True]


def test_a_failed_broadcast_counts_as_a_lost_rank(monkeypatch):
    def fail(*arguments):
        raise RuntimeError("connection closed")

    def work(rank):
        channel = CommandChannel(world())
        with pytest.raises(RuntimeError, match="connection closed"):
            channel.together("step()", lambda: None)
        return channel.has_lost_rank

    monkeypatch.setattr(distributed, "broadcast", fail)
    assert on_ranks(work, 1) == [True]


# The model.


@pytest.mark.parametrize("placement", [None, Shard(0), Shard(1), Replicate()], ids=str)
@pytest.mark.parametrize(("dtype", "stored"), [(torch.float32, 256.5), (torch.bfloat16, 256)])
def test_a_span_is_read_from_all_ranks_and_loaded_into_all(placement, dtype, stored):
    def load(model):
        assert model.read().tolist() == FIRST_VALUES
        assert model.read((4, 8)).tolist() == [4, 5, 6, 7]
        return model.load(np.float32([50, 60, 70, 256.5, 90]), start=5).tolist()

    def work(rank):
        net = Net(placement, dtype)
        net.mean += rank
        with commanded(net) as run:
            assert run(load) == [50, 60, 70, stored, 90]
        return net.values()

    assert on_ranks(work) == [[0, 1, 2, 3, 4, 50, 60, 70, stored, 90]] * 2


@each_placement
def test_a_site_looks_like_a_whole_model_and_takes_its_carried_state(placement):
    other = BorrowedModel(Net())

    def compare_and_load(model):
        for name in "size", "buffers", "places", "most_carried":
            assert getattr(model, name) == getattr(other, name)
        for name in "description", "frozen_digests", "carried":
            assert getattr(model, name)() == getattr(other, name)()
        other.module.frozen *= -2
        other.module.count += 7
        other.module.note = "second"
        other.read()
        model.load_carried(b"damaged")
        model.load_carried(other.carried())

    def work(rank):
        net = Net(placement)
        with commanded(net) as run:
            run(compare_and_load)
        return whole(net.frozen), net.count.item(), net.note

    assert on_ranks(work) == [([*range(0, 18, 2)], 7, "second")] * 2


def test_the_last_digests_of_shards_are_those_of_the_whole_model():
    def work(rank):
        shards = parallel_model_of(Net(Shard(1)), [], world())
        shards.renew_digests()
        return shards.carried_digests()

    assert on_ranks(work) == [BorrowedModel(Net()).carried_digests()] * 2


@pytest.mark.parametrize("placement", [None, Shard(0)], ids=str)
def test_all_ranks_have_one_factor_and_warm_up_and_look_at_their_model_after_a_step(
    placement, caplog
):
    def work(rank):
        net = Net(placement)
        weight = net.layer.weight
        with commanded(net) as run:
            run(lambda model: model.adjuster.tune(Tuning(factor=2, is_eased=True)))
            weight.grad = torch.ones_like(weight)
            torch.optim.Adam([weight], lr=10).step()
            net.register_buffer(f"late_{rank}", torch.ones(1))
            run(SiteModel.after_step)
            assert f"late_{rank}" in caplog.text
        return whole(weight)

    np.testing.assert_allclose(on_ranks(work), [np.arange(9) - 1] * 2, atol=1e-5)


@pytest.mark.parametrize("fault", [None, "other weights", "other step"])
def test_the_store_gives_only_trained_shards_of_the_same_step(monkeypatch, fault):
    def work(rank):
        net = Net(Shard(1))
        shards = parallel_model_of(net, [], world())
        if rank == 0:
            distributed.barrier()
            vector = store_gather.gather(shards, world(), "site", 1 if fault == "other step" else 2)
            has_gathered.set()
            return None if vector is None else vector.tolist()
        with contextlib.closing(store_gather.ShardPublisher(shards, world(), "site")) as publisher:
            for _ in range(2):
                net.shift(10)
                with publisher.stepping():
                    net.shift(40)  # an average
            net.shift(1000 if fault == "other weights" else 0)
            if fault:
                publisher.publish()
            distributed.barrier()
            return has_gathered.wait(60)

    has_gathered = threading.Event()
    monkeypatch.setattr(store_gather, "REQUEST_POLL_S", 0.005)
    monkeypatch.setattr(store_gather, "PIECE_TIMEOUT_S", 0.05 if fault else 60)
    assert on_ranks(work)[0] == (None if fault else [0, 1, 102, 3, 4, 105, 6, 7, 108, 9])


@each_placement
def test_all_ranks_get_an_estimate_from_the_own_statistics_of_the_first(placement):
    def estimate_twice(model):
        statistics = OwnStatistics(model)
        for _ in range(2):
            model.module.norm(torch.full((2, 1), 8.0))
            statistics.load_estimate(lambda own: own + 10)

    def work(rank):
        net = Net(placement)
        net.norm = nn.BatchNorm1d(1, momentum=0.5)
        with commanded(net) as on_first:
            on_first(estimate_twice)
        return net.norm.running_mean.item(), net.norm.running_var.item()

    assert on_ranks(work) == [(6 + 10, 0.25 + 10)] * 2


# The peer.


@pytest.fixture
def site(tmp_path):
    write_key(tmp_path / "key")
    defaults = {"listen": free_address(), "key": tmp_path / "key", "checkpoint": tmp_path / "state"}

    def join(net, **arguments):
        return Peer(net, process_group=distributed.group.WORLD, **defaults | arguments)

    return join


@pytest.mark.parametrize("placement", [None, Shard(1)], ids=str)
def test_all_ranks_count_the_steps_once_and_close_with_the_buffers_of_the_first(site, placement):
    def work(rank):
        net = Net(placement)
        with site(net, progress=10, linger=0) as peer:
            if placement is None:
                assert peer.global_model().values() == FIRST_VALUES
            for progress in 11, 12:
                net.shift(1)
                peer.step()
                assert peer.progress == progress
            net.mean += rank
            net.count += 5 + rank
        if placement is None:
            assert peer.global_model().values() == net.values()
        else:
            with pytest.raises(UsageError, match="cannot copy a sharded model"):
                peer.global_model()
        with pytest.raises(UsageError, match="closed"):
            peer.step()
        return net.values(), net.count.item()

    assert on_ranks(work) == [([*range(2, 12)], 5)] * 2


@pytest.mark.parametrize("placement", [None, Shard(1)], ids=str)
def test_a_site_saves_its_steps_after_an_exception(site, tmp_path, placement):
    def work(rank):
        net = Net(placement)
        with contextlib.suppress(KeyError), site(net, options={"learner.local_steps": 99}) as peer:
            for _ in range(3):
                net.shift(1)
                peer.step()
            raise KeyError

    on_ranks(work)
    saved = read_latest(tmp_path / "state", "")
    assert (saved.progress, saved.fragments[0].tolist()) == (3, [*range(3, 13)])


def test_a_shutdown_saves_in_the_same_step_on_all_ranks(site, tmp_path, monkeypatch):
    def work(rank):
        net = Net(Shard(0))
        with site(net, linger=0) as peer, ThreadPoolExecutor() as pool:
            shutdown = pool.submit(peer._session.shut_down, ends=False)
            while not peer._session.shutdowns:
                net.shift(1)
                peer.step()
            shutdown.result()
            saved = read_latest(tmp_path / "state", "")
            assert (saved.progress, saved.fragments[0].tolist()) == (peer.progress, net.values())

    monkeypatch.setattr("healmpi.peer.training.last_steps.NEXT_STEP_TIMEOUT_S", 60)
    on_ranks(work)


@each_placement
def test_a_site_restarts_with_its_local_layers_also_if_it_cuts_them_anew(site, placement):
    def life(placement, steps, rows=3):
        net = Net(placement)
        weight = torch.arange(3.0 * rows).view(rows, 3)
        if placement is not None:
            weight = distribute_tensor(weight, net.frozen.device_mesh, [placement])
        net.home = nn.Parameter(weight)
        with site(net, options={"model.local": ["home"]}, linger=0) as peer:
            for _ in range(steps):
                net.shift(1)
                net.home.detach().add_(10)
                peer.step()
        return whole(net.home)

    def refused(_):
        with pytest.raises(UsageError, match=r"home is \[4, 3\] here and \[3, 3\] there"):
            life(placement, 1, rows=4)

    on_ranks(lambda _: life(placement, 2))
    forget()
    assert on_ranks(lambda _: life(Shard(0), 1), count=3) == [[*range(30, 39)]] * 3
    forget()
    assert on_ranks(lambda _: life(placement, 0)) == [[*range(30, 39)]] * 2
    forget()
    on_ranks(refused)


def test_the_other_ranks_get_heartbeats_while_a_step_waits(site, monkeypatch):
    broadcast = distributed.broadcast
    broadcasts = []

    def counted(*arguments):
        broadcast(*arguments)
        broadcasts.append(arguments)

    def long_step(session, samples):
        broadcasts.clear()
        wait_until(lambda: len(broadcasts) >= 10, 60, "some heartbeats")

    def work(rank):
        with site(Net(), wait=rank == 0, linger=0) as peer:
            peer.step()

    monkeypatch.setattr(distributed, "broadcast", counted)
    monkeypatch.setattr(heartbeats, "HEARTBEAT_INTERVAL_S", 0.005)
    monkeypatch.setattr("healmpi.peer.session.Session.step", long_step)
    on_ranks(work)


def test_quick_calls_share_a_thread_for_heartbeats(monkeypatch):
    started = []
    start = threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda one: (started.append(one), start(one)))
    beats = heartbeats.Heartbeats()
    begun = time.monotonic()
    for _ in range(1000):
        with beats.sending(lambda: None):
            pass
    intervals = (time.monotonic() - begun) / heartbeats.HEARTBEAT_INTERVAL_S
    assert 1 <= len(started) <= 1 + intervals
    wait_until(lambda: not started[-1].is_alive(), 60, "the end of the thread")


def test_a_call_gets_heartbeats_after_a_pause_and_after_a_failed_one(monkeypatch):
    sent = []

    def send():
        sent.append(threading.current_thread())
        if len(sent) == 1:
            raise RuntimeError("connection closed")

    monkeypatch.setattr(heartbeats, "HEARTBEAT_INTERVAL_S", 0.005)
    beats = heartbeats.Heartbeats()
    for wanted in 1, 2, 2:
        goal = len(sent) + wanted
        with beats.sending(send):
            wait_until(lambda goal=goal: len(sent) >= goal, 60, "the heartbeats")
        count = len(sent)
        wait_until(lambda: not sent[-1].is_alive(), 60, "the end of the thread")
        assert len(sent) == count
    assert len({*sent}) == 3


def test_the_samples_of_all_ranks_are_checked_and_added(site):
    def work(rank):
        with site(Net(), options={"rule.weighting": "samples"}, linger=0) as peer:
            with pytest.raises(
                UsageError, match="samples in this step" if rank else "another rank"
            ):
                peer.step(None if rank else 5)
            peer.step(2**21)
            with pytest.raises(UsageError, match=str(2**22 + 1)):
                peer.step(2**21 + rank)

    on_ranks(work)


@pytest.mark.parametrize(
    ("arguments", "why"),
    [({"listen": None}, "reach the first rank"), ({"timeout": -1}, "expected seconds")],
)
def test_all_ranks_raise_the_refusal_of_the_first(site, arguments, why):
    def work(rank):
        with pytest.raises(UsageError, match=why):
            site(Net(), **(arguments if rank == 0 else {}))

    on_ranks(work)


def test_only_the_first_rank_has_the_status_and_after_an_error_the_average(site):
    def work(rank):
        with contextlib.suppress(KeyError), site(Net(), progress=4) as peer:
            peer.record(loss=1)
            raise KeyError
        peer.close()
        if rank == 0:
            return peer.status()["progress"], peer.global_model().values()
        for method in peer.status, peer.global_model:
            with pytest.raises(UsageError, match=r"only (the first rank|rank 0)"):
                method()
        return None

    assert on_ranks(work)[0] == (4, FIRST_VALUES)


def test_a_group_must_have_all_ranks_of_the_model():
    def work(rank):
        alone, _ = distributed.new_subgroups(group_size=1)
        for model in Net(Shard(0)), nn.parallel.DistributedDataParallel(nn.Linear(1, 1)):
            with pytest.raises(UsageError, match=r"the ranks .*\[0, 1\]"):
                parallel_model_of(model, [], Ranks(alone))

    on_ranks(work)
    with pytest.raises(UsageError, match="expected a torch process group"):
        Ranks("world")


def test_a_site_that_waits_loads_its_averages(tmp_path):
    def count(model, **arguments):
        with Peer(model, key=tmp_path / "key", wait=True, linger=60, **arguments) as peer:
            joined.wait(60)
            deadline = time.monotonic() + 60
            while peer.round < 3:
                assert time.monotonic() < deadline, "the rounds have stopped"
                model.shift(1)
                peer.step()
        return model.values()

    write_key(tmp_path / "key")
    address = free_address()
    joined = threading.Barrier(3)
    with ThreadPoolExecutor() as pool:
        founder = pool.submit(count, Net(), listen=address)
        site = on_ranks(lambda _: count(Net(), join=address, process_group=distributed.group.WORLD))
    assert site == [founder.result()] * 2


def test_all_replicas_correct_their_gradients_alike():
    def work(rank):
        net = Net()
        optimizer = torch.optim.SGD([net.layer.weight], lr=1)
        with commanded(net) as on_first:
            optimizer.step()
            on_first(lambda model: model.adjuster.tune(Tuning(corrects=True)))
            on_first(lambda model: model.adjuster.set_correction(7, np.ones(2, np.float32)))
            net.layer.weight.grad = torch.zeros(3, 3)
            optimizer.step()
        return net.values()

    assert on_ranks(work, 2) == 2 * [[0, 1, 2, 3, 4, 5, 6, 6, 7, 9]]
