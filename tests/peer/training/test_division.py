"""Real peers with `peer.batches` never have each other's batches, and lose none of their own."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from support.launch import wait_until
from support.peer.integrations.thread_ranks import on_ranks
from support.peer.peers import DEADLINE_S, QUICK, Tally, Team, free_address
from torch import distributed
from torch.utils.data import DataLoader, Dataset, DistributedSampler, IterableDataset

from healmpi import Peer, UsageError
from healmpi.peer.training import division, marks

END = 10**6


class Stream(IterableDataset):
    def __init__(self, numbers):
        self._numbers = numbers

    def __iter__(self):
        return iter(self._numbers)


class Augmented(Dataset):
    def __len__(self):
        return 120

    def __getitem__(self, index):
        return index + torch.rand(()) / 2


class Seeded:
    def __init__(self, first):
        self.first = first
        self.generator = torch.Generator()
        self.seed = 42

    def __iter__(self):
        self.generator.manual_seed(self.seed)
        return iter(
            (self.first + torch.randperm(60, generator=self.generator)).view(-1, 4).tolist()
        )


class InTurns:
    """As the batch sampler of sentence-transformers for several data sets."""

    def __init__(self):
        self.batch_samplers = [Seeded(0), Seeded(60)]

    def __iter__(self):
        return itertools.chain(*zip(*self.batch_samplers, strict=True))


class HiddenSeed:
    def __iter__(self):
        return iter(torch.randperm(120, generator=torch.Generator().manual_seed(0)).tolist())


@pytest.fixture
def team(tmp_path, monkeypatch):
    monkeypatch.setattr(division, "ANSWER_TIMEOUT_S", DEADLINE_S)
    with Team(tmp_path) as team:
        yield team


def gather(team, count):
    peers = [team.add(number, [0][:number]) for number in range(count)]
    wait_until(lambda: all(one.world_size == count for one in peers), DEADLINE_S, "all have met")
    return peers


def numbers_in(batch):
    return torch.as_tensor(batch).long().flatten().tolist()


def first_of_each(loops):
    """Each waits for the marks of the others, and draws its own with the global generators."""
    with ThreadPoolExecutor(len(loops)) as pool:
        futures = []
        for peer, loop in loops:
            futures.append(future := pool.submit(next, loop))
            board = peer._course.board
            wait_until(
                lambda f=future, b=board: f.done() or b.cursor.has_marks, DEADLINE_S, "marks"
            )
        return [numbers_in(future.result()) for future in futures]


def drawn(team, loaders, count):
    """The first batches of each peer."""
    peers = gather(team, len(loaders))
    loops = [(peer, peer.batches(one, END)) for peer, one in zip(peers, loaders, strict=True)]
    firsts = first_of_each(loops)
    return [
        [first, *map(numbers_in, itertools.islice(loop, count - 1))]
        for first, (_, loop) in zip(firsts, loops, strict=True)
    ]


def streamed_rows():
    datasets = pytest.importorskip("datasets")
    rows = datasets.Dataset.from_dict({"x": [*range(120)]}).to_iterable_dataset()

    def with_noise(samples):
        return torch.tensor([sample["x"] for sample in samples]) + torch.rand(()) / 2

    return DataLoader(rows, 4, collate_fn=with_noise)


IN_ORDER = {
    "loader": lambda: DataLoader(range(120), 4),
    "augmented": lambda: DataLoader(Augmented(), 4),
    "stream": lambda: DataLoader(Stream(range(120)), 4),
    "stream with random masks": streamed_rows,
    "generator": lambda: ([*range(first, first + 4)] for first in range(0, 120, 4)),
    "list": lambda: [*torch.arange(120).view(30, 4)],
}


@pytest.mark.parametrize("kind", IN_ORDER)
def test_peers_with_one_order_divide_it_as_the_ranks_of_ddp_do(team, kind):
    found = drawn(team, [IN_ORDER[kind]() for _ in range(3)], 10)
    batches = torch.arange(120).view(30, 4).tolist()
    of_ranks = [DistributedSampler(batches, 3, rank, shuffle=False) for rank in range(3)]
    assert sorted(found) == [[batches[index] for index in indices] for indices in of_ranks]


def test_a_seed_that_cannot_be_reached_is_met_by_dividing(team):
    one, other = drawn(team, [DataLoader(range(120), 4, sampler=HiddenSeed()) for _ in "ab"], 15)
    assert sorted(itertools.chain(*one, *other)) == [*range(120)]


def test_each_pass_has_another_part_so_that_a_fast_peer_sees_all(team):
    for batches in drawn(team, [DataLoader(range(24), 4) for _ in "ab"], 6):
        assert sorted(itertools.chain(*batches)) == [*range(24)]


SHUFFLED = {
    "generator": lambda: DataLoader(
        range(120), 4, True, generator=torch.Generator().manual_seed(0)
    ),
    "distributed": lambda: DataLoader(range(120), 4, sampler=DistributedSampler(range(120), 1, 0)),
    "nested": lambda: DataLoader(range(120), batch_sampler=InTurns()),
}


@pytest.mark.parametrize("kind", SHUFFLED)
def test_the_founder_keeps_the_scripts_shuffle_and_another_peer_gets_its_own(team, kind):
    founder, other = drawn(team, [SHUFFLED[kind]() for _ in "ab"], 30)
    assert founder == [*map(numbers_in, SHUFFLED[kind]())]
    assert sorted(itertools.chain(*other)) == [*range(120)]
    assert sum(batch in founder for batch in other) <= 1


def test_without_the_launcher_a_fixed_seed_gives_a_second_peer_other_numbers(team):
    firsts = []
    for peer in gather(team, 2):
        torch.manual_seed(42)
        next(peer.steps(END))
        firsts.append(torch.rand(3).tolist())
    torch.manual_seed(42)
    assert firsts[0] == torch.rand(3).tolist() != firsts[1]


@pytest.mark.parametrize("kind", [list, Stream])
def test_peers_with_their_own_data_leave_out_nothing(team, kind):
    data = [[*range(first, first + 40)] for first in (0, 100)]
    if kind is list:  # even if they begin alike
        data[1][:20] = data[0][:20]
    found = drawn(team, [DataLoader(kind(own), 4) for own in data], 10)
    assert [[*itertools.chain(*batches)] for batches in found] == data


def test_streams_that_only_begin_alike_are_no_longer_divided_once_that_shows(team):
    peers = gather(team, 2)
    streams = [itertools.chain([0, 1], itertools.count(first)) for first in (1000, 10**9)]
    loops = [(peer, peer.batches(one, END)) for peer, one in zip(peers, streams, strict=True)]
    first_of_each(loops)
    for _, loop in loops:
        [*itertools.islice(loop, 3)]
    for _, loop in loops:
        wait_until(lambda loop=loop: next(loop) + 1 == next(loop), DEADLINE_S, "it drops nothing")


def test_a_newcomer_goes_on_behind_the_team_and_a_survivor_behind_it(team):
    founder = team.add(0)
    own = founder.batches(itertools.count(), END)
    seen = [*itertools.islice(own, 50)]
    newcomer = team.add(1, [0])
    wait_until(lambda: founder.world_size == newcomer.world_size == 2, DEADLINE_S, "they have met")
    theirs = newcomer.batches(itertools.count(), END)
    seen += itertools.islice(theirs, 20)
    seen += itertools.islice(own, 20)
    assert sorted(seen) == [*range(90)]
    assert [*itertools.islice(theirs, 100)][-1] == 289
    team.remove(1)
    wait_until(lambda: not founder._course.board.readers, DEADLINE_S, "it has gone")
    assert [*itertools.islice(own, 3)] == [291, 292, 293]


def test_the_ranks_of_a_site_drop_the_same_batches_even_of_unequal_loaders(team):
    """The founder has the batches of the first rank. The second rank's passes end earlier."""
    next(team.add(0).batches(range(12), END))
    place = {"listen": free_address(), "join": team.addresses[0], "key": team.key}

    def work(rank):
        group = distributed.group.WORLD
        with Peer(Tally(), **place, options=QUICK, linger=0, process_group=group) as peer:
            batches = []
            for batch in peer.batches([range(12), range(100, 108)][rank], 8):
                batches.append(batch)
                peer.step()
            return batches, peer.is_writer

    assert on_ranks(work) == [
        ([1, 3, 5, 7, 9, 11, 0, 2], False),
        ([101, 103, 105, 107, 100, 102, 104, 106], False),
    ]


def test_a_peer_for_which_no_batch_is_left_is_refused(team):
    with pytest.raises(UsageError, match="2 peers have the same batches, which last for only 1"):
        drawn(team, [DataLoader(range(8), 8) for _ in "ab"], 2)


def test_a_private_peer_shows_nothing_of_its_data(tmp_path):
    with Team(tmp_path, QUICK | {"privacy.unit": "node", "privacy.noise": 1.0}) as team:
        peer = team.add(0)
        next(peer.batches(itertools.count(), END))
        peer.record(loss=1.5)
        board = peer._course.board
        assert (board.cursor.marks, board.loss) == ("", None)


def test_a_mark_depends_on_values_and_not_on_memory():
    x = torch.arange(12.0).view(3, 4)
    marked = marks.mark_of({"x": x.T, "y": x.T, "text": ["a", "a"]})
    assert marked == marks.mark_of({"x": x.T.contiguous(), "y": x.clone().T, "text": [*"aa"]})
    assert len({*map(marks.mark_of, (x, x.T, x.view(4, 3), x.bfloat16(), x + 1))}) == 5
    assert marks.mark_of(lambda: 0) != marks.mark_of(lambda: 0)
