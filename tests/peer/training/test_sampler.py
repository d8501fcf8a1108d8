"""Peers that have the same data set draw different parts of it."""

import itertools

import pytest
import torch
from support.peer.integrations.thread_ranks import on_ranks
from support.peer.peers import Tally, Team, free_address
from torch.utils.data import ChainDataset, DataLoader, DistributedSampler

from healmpi import Peer, UsageError
from healmpi.peer.protocol.membership.progress_table import HAS_FINISHED, HAS_NO_DATA, AgedRow, Row
from healmpi.peer.protocol.membership.progress_tracker import ProgressTracker
from healmpi.peer.shared_state import Place, SharedState
from healmpi.peer.training.sampler import TeamSampler

DATA = range(600)


def sampler_at(in_team, rank=0, ranks=1, data=DATA):
    return TeamSampler(data, in_team.rank, lambda: in_team, Place(rank, ranks))


@pytest.mark.parametrize("size", [1, 5, 600, 601])
@pytest.mark.parametrize(("peers", "ranks"), [(1, 1), (3, 1), (1, 2), (3, 4)])
def test_epochs_cover_the_data_and_are_as_long_as_those_of_torch(size, peers, ranks):
    data = range(size)
    length = len(DistributedSampler(data, peers * ranks, 0))
    places = itertools.product(range(peers), range(ranks))
    samplers = [sampler_at(Place(peer, peers), rank, ranks, data) for peer, rank in places]
    for _ in range(3):
        epochs = [[*sampler] for sampler in samplers]
        assert {*map(len, epochs), *map(len, samplers)} == {length}
        assert {*itertools.chain(*epochs)} == {*data}


def test_sites_of_different_sizes_do_not_overlap():
    ranks = [sampler_at(Place(1, 2), rank, 3) for rank in range(3)]
    assert sorted(itertools.chain(sampler_at(Place(0, 2)), *ranks)) == [*DATA]


def test_a_fast_peer_sees_the_samples_of_slow_ones_too():
    sampler = sampler_at(Place(1, 3))
    assert sorted([*sampler, *sampler, *sampler]) == [*DATA]


def test_a_part_of_alternating_classes_has_both():
    assert 120 < sum(index % 2 for index in sampler_at(Place(0, 2))) < 180


def test_a_newcomer_and_a_peer_that_has_made_an_epoch_divide_the_data():
    place = Place(0, 1)
    sampler = TeamSampler(DATA, 0, lambda: place, Place())
    assert sorted(sampler) == [*DATA]
    place = Place(0, 2)
    assert sorted([*sampler, *sampler_at(Place(1, 2))]) == [*DATA]


def test_an_epoch_follows_an_arrival_and_a_loss_without_repeating_itself():
    place = Place(0, 1)
    epoch = iter(TeamSampler(DATA, 0, lambda: place, Place()))
    of_other = {*sampler_at(Place(1, 2))}
    before = [*itertools.islice(epoch, 200)]
    place = Place(0, 2)
    together = [*itertools.islice(epoch, 100)]
    place = Place(0, 1)
    after = [*epoch]
    assert of_other.isdisjoint(together) and of_other.intersection(after)
    assert len(after) == 200 and len({*before, *together, *after}) == 500


@pytest.mark.parametrize(
    ("data", "why"),
    [
        ([], "is empty"),
        (5, "a length"),
        (ChainDataset([]), "peer.seed"),
        (DataLoader([1]), "indices"),
    ],
)
def test_what_has_no_samples_by_index_is_refused(data, why):
    with pytest.raises(UsageError, match=why):
        sampler_at(Place(), data=data)


def test_hubs_watchers_and_finished_peers_get_no_part():
    rows = [
        Row("a hub", 1, flags=HAS_NO_DATA),
        Row("a watcher", 2, lived_ms=61_000),
        Row("done", 3, flags=HAS_FINISHED, steps=5),
        Row("fresh", 4),
        Row("trainer", 5, lived_ms=61_000, steps=5),
    ]
    shared = SharedState()
    tracker = ProgressTracker("own", shared, 1, 9, 10, [AgedRow(row, 0) for row in rows], now=0)
    tracker.review(0)
    tracker.renew_place(connected=["a hub", "without a row"])
    assert shared.place == (1, 4)


@pytest.mark.parametrize("workers", [0, 1])
def test_loaders_of_real_peers_follow_the_team(tmp_path, workers):
    def loader_of(peer):
        sampler = peer.sampler(DATA)
        return DataLoader(
            DATA, 10, sampler=sampler, num_workers=workers, persistent_workers=workers
        )

    def drawn_by(*loaders):
        return sorted(torch.cat([*itertools.chain(*loaders)]).tolist())

    with Team(tmp_path) as team:
        first = loader_of(team.add(0))
        assert drawn_by(first) == [*DATA]
        # These two only dial out, so they never meet.
        second, third = (loader_of(team.add(number, [0], listen=None)) for number in (1, 2))
        team.until(lambda: len(first) == len(second) == len(third) == 20)
        assert drawn_by(first, second, third) == [*DATA]
        team.remove(1)
        team.until(lambda: len(first) == len(third) == 30)
        assert drawn_by(first, third) == [*DATA]


def test_a_restart_has_another_seed_and_order_and_leaves_the_seed_of_torch(tmp_path):
    seeds = set()
    starts = set()
    with Team(tmp_path) as team:
        for _ in range(2):
            state = torch.manual_seed(42).get_state()
            with team.add(0, checkpoint=tmp_path / "state", linger=0) as peer:
                seeds |= {peer.seed, peer.seed}
                starts.add(tuple(peer.sampler(DATA))[:8])
            assert torch.equal(torch.get_rng_state(), state)
    assert len(seeds) == len(starts) == 2


def test_the_ranks_of_a_site_share_their_seed_and_split_their_part(tmp_path):
    arguments = {"listen": free_address(), "key": Team(tmp_path).key, "linger": 0}

    def work(rank):
        with Peer(Tally(), process_group=torch.distributed.group.WORLD, **arguments) as peer:
            return peer.seed, [*peer.sampler(DATA)]

    (seed, first), (other_seed, second) = on_ranks(work)
    assert seed == other_seed
    assert sorted(first + second) == [*DATA]
