"""Which samples the sites of a team train on, over late joins and restarts."""

import contextlib
import itertools
import math
import random
from functools import partial

import pytest
import torch
from support import launch
from support.peer.integrations.trainer_runs import Run
from support.peer.peers import DEADLINE_S, free_address
from torch.utils.data import DataLoader, DistributedSampler, IterableDataset

from healmpi.peer.checkpoint.folder import Folder

pytestmark = pytest.mark.filterwarnings("ignore:::lightning", "ignore:::torch")

EPOCHS = 3


@pytest.fixture
def callback_of(callback_of):
    return partial(callback_of, count="progress")


class Stop(Exception):
    pass


class Stream(IterableDataset):
    def __init__(self, samples):
        self._samples = samples

    def __iter__(self):
        return iter(self._samples)


def decaying(optimizer):
    return torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.99)


class Site:
    """A site over all its lives.

    - trained: the numbers of its samples, in their order
    - schedule: for each of its steps, how often the scheduler had stepped
    """

    def __init__(self, library, folder, numbers, order, batch=4, accumulation=1):
        self.library = library
        self.folder = folder
        self.numbers = numbers
        self.order = order
        self.batch = batch
        self.accumulation = accumulation
        self.epoch_steps = math.ceil(len(numbers) / (batch * accumulation))
        self.address = free_address()
        self.trained = []
        self.schedule = []

    def live(self, callback, max_steps=-1, stops_after=None, resumes=False):
        """Train until the end, or for so many steps. Returns the epochs that the trainer reports."""
        make = self._lightning if self.library == "lightning" else self._transformers
        samples = [{"labels": number, "augmentation": 0.0} for number in self.numbers]
        run = make(callback, Stream(samples) if self.order == "stream" else samples, max_steps)
        made = []
        run.optimizer.register_step_post_hook(lambda *_: made.append(run.steps[-1]["rate"]))

        def before_step(_):
            if len(made) == stops_after:
                raise Stop

        run.before_step = before_step
        saved = [*self.folder.glob("checkpoint-*"), *self.folder.glob("*/*.ckpt")]
        with contextlib.suppress(Stop):
            run.train(saved[0] if resumes else None)
        callback.peer.__exit__(Stop)
        self.trained += itertools.chain(*run.each("samples"))
        self.schedule += [round(math.log(rate / 0.1, 0.99)) for rate in made]
        return run.trainer.current_epoch if self.library == "lightning" else run.trainer.state.epoch

    def _lightning(self, callback, data, max_steps):
        from lightning.pytorch.callbacks import ModelCheckpoint

        run = Run(
            self.library,
            self.folder,
            [callback, ModelCheckpoint(every_n_train_steps=1)],
            decaying,
            max_steps=max_steps,
            max_epochs=EPOCHS if max_steps < 0 else -1,
            accumulate_grad_batches=self.accumulation,
        )
        torch.seed()  # many scripts have no seed
        run.loader = DataLoader(data, self.batch, shuffle=self.order == "random")
        return run

    def _transformers(self, callback, data, max_steps):
        run = Run(
            self.library,
            self.folder,
            [callback],
            decaying,
            max_steps=max_steps,
            num_train_epochs=EPOCHS,
            per_device_train_batch_size=self.batch,
            gradient_accumulation_steps=self.accumulation,
            train_sampling_strategy="sequential" if self.order == "sequential" else "random",
            save_steps=1,
            save_total_limit=1,
        )
        run.trainer.train_dataset = data
        return run

    def assert_whole_epochs(self):
        size = len(self.numbers)
        for start in range(0, len(self.trained), size):
            epoch = self.trained[start : start + size]
            assert len({*epoch}) == len(epoch)
            assert self.order == "random" or epoch == [*self.numbers][: len(epoch)]


SETTINGS = [
    setting
    for setting in itertools.product(
        ["transformers", "lightning"],
        ["random", "sequential", "stream"],
        ["epochs", "steps"],
        ["shared", "own"],
        ["late join", "team checkpoint", "trainer checkpoint"],
    )
    if setting[:3] != ("transformers", "stream", "epochs")  # the Trainer refuses that
]


@pytest.mark.parametrize(
    ("library", "order", "end", "data", "event"), SETTINGS, indirect=["library"]
)
def test_each_epoch_has_each_sample_once(
    library, order, end, data, event, team, callback_of, tmp_path, warned
):
    """The first site stops, a second one joins late, and the first may return. A third peer stays."""
    rng = random.Random(library + order + end + data + event)
    numbers = [range(23), range(23) if data == "shared" else range(100, rng.randint(113, 140))]
    first, second = (
        Site(library, tmp_path / name, own, order, rng.randint(3, 5), rng.randint(1, 2))
        for name, own in zip("ab", numbers, strict=True)
    )
    keeper = team.add(0, model=torch.nn.ParameterDict({"weight": torch.zeros(1)}))
    max_steps = 3 * first.epoch_steps + 5 if end == "steps" else -1

    def live(site, **settings):
        steps = len(first.schedule + second.schedule)
        launch.wait_until(lambda: keeper.progress == steps, DEADLINE_S, "the steps count")
        checkpoint = site.folder / "team" if event == "team checkpoint" else None
        place = {"listen": site.address, "join": team.addresses[0]}
        return site.live(
            callback_of(**place, checkpoint=checkpoint, linger=0), max_steps, **settings
        )

    live(first, stops_after=rng.randint(1, 2 * first.epoch_steps))
    if event == "late join":
        last = second
    else:
        last = first
        live(second, stops_after=3)
    reported = live(last, resumes=event == "trainer checkpoint")

    last.assert_whole_epochs()
    passes = len(last.trained) / len(last.numbers)
    if end == "epochs":
        assert reported == passes == EPOCHS
        assert last.schedule == [*range(EPOCHS * last.epoch_steps)]
    else:
        # Lightning counts an epoch that `max_steps` has cut short, also without a peer.
        assert int(reported) <= (math.ceil(passes) if library == "lightning" else passes)
        assert sorted(first.schedule + second.schedule) == [*range(max_steps)]
    assert not any("position in its data is lost" in warning for warning in warned())


def test_a_site_that_stops_after_each_step_makes_its_epochs(library, callback_of, tmp_path, warned):
    site = Site(library, tmp_path, range(10), "random")
    for _ in range(10):
        site.live(callback_of(checkpoint=tmp_path / "team"), stops_after=1)
    site.assert_whole_epochs()
    assert site.schedule == [*range(9)]
    assert not warned()


def test_with_other_batches_the_epoch_begins_again(library, callback_of, tmp_path, warned):
    site = Site(library, tmp_path, range(12), "sequential")
    site.live(callback_of(checkpoint=tmp_path / "team"), stops_after=4)
    site.batch = 6
    site.live(callback_of(checkpoint=tmp_path / "team"))
    assert site.trained[16:] == 2 * [*range(12)]
    (warning,) = warned()
    assert "3 batches of 4" in warning


@pytest.mark.parametrize(("max_steps", "words"), [(-1, "is lost"), (9, "from the beginning")])
def test_a_checkpoint_without_a_position_continues_the_schedule_and_warns(
    library, callback_of, tmp_path, warned, max_steps, words
):
    site = Site(library, tmp_path, range(12), "sequential")
    site.live(callback_of(checkpoint=tmp_path / "team"), max_steps, stops_after=4)
    with contextlib.closing(Folder(tmp_path / "team")) as folder:
        folder.save(folder.load()._replace(position=None))
    site.live(callback_of(checkpoint=tmp_path / "team"), max_steps)
    assert site.schedule == [*range(9)]
    (warning,) = warned()
    assert words in warning


@pytest.mark.parametrize("library", ["lightning"], indirect=True)
def test_a_sampler_that_divides_the_data_among_sites_keeps_its_order(run_of, callback_of):
    trained = []
    for site in range(2):
        run = run_of(callback_of(), max_steps=5)
        data = run.loader.dataset
        run.loader = DataLoader(data, 4, sampler=DistributedSampler(data, 2, site))
        trained += itertools.chain(*run.train().each("samples"))
    assert sorted(trained) == [*range(40)]
