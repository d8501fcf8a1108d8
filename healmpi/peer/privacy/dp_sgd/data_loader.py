"""A loader with Poisson sampling, which remembers the batches that no step has used yet."""

from collections import deque
from collections.abc import Collection, Iterator
from operator import length_hint
from typing import Any

import numpy as np
from opacus.data_loader import wrap_collate_with_empty
from torch.utils import data

from healmpi.learning.privacy.accounting import sampling_rate
from healmpi.peer.privacy.dp_sgd.penalties import as_samples
from healmpi.settings import UsageError

INHERITED_ARGUMENTS = (
    "num_workers",
    "pin_memory",
    "timeout",
    "worker_init_fn",
    "multiprocessing_context",
    "prefetch_factor",
    "persistent_workers",
)
"""The arguments of a DataLoader that its private one takes over."""


class PoissonSampler(data.Sampler[list[int]]):
    """A batch sampler that puts each sample into each batch independently, with chance `rate`.

    - drawn: how many batches it has made
    - unused: the sizes of the batches after the last one that a step has used
    """

    def __init__(self, samples: int, batch_size: int):
        self.samples = samples
        self.rate = sampling_rate(samples, batch_size)
        self.drawn = 0
        self.unused = deque[int]()
        self._random = np.random.default_rng()

    def __len__(self) -> int:
        return round(1 / self.rate)

    def __iter__(self) -> Iterator[list[int]]:
        for _ in range(len(self)):
            size = int(self._random.binomial(self.samples, self.rate))
            self.unused.append(size)
            self.drawn += 1
            yield self._random.choice(self.samples, size, replace=False).tolist()

    def size_among(self, lengths: Collection[int]) -> int | None:
        """The largest of these lengths that an unused batch has; None if there is none."""
        return max({*self.unused} & {*lengths}, default=None)

    def use(self, size: int) -> int:
        """Use the first unused batch of this size. Returns how many before it were skipped."""
        skipped = 0
        while self.unused.popleft() != size:
            skipped += 1
        return skipped

    def take_back(self, count: int) -> None:
        """Forget the last batches, which the loop has never seen."""
        for _ in range(min(count, len(self.unused))):
            self.unused.pop()
            self.drawn -= 1


class PrivateLoader(data.DataLoader[Any]):
    """A DataLoader whose tensors have the type `Samples`, so that penalties.py can follow them."""

    batch_sampler: PoissonSampler

    def __iter__(self) -> Iterator[Any]:  # type: ignore[override]
        sampler = self.batch_sampler
        drawn_before = sampler.drawn
        handed_out = 0
        drawn = 0
        try:
            for batch in super().__iter__():
                handed_out += 1
                drawn = sampler.drawn
                yield as_samples(batch)
        finally:
            if self.num_workers and drawn == sampler.drawn:  # workers load ahead of the loop
                sampler.take_back(drawn - drawn_before - handed_out)


def poisson_loader(loader: Any) -> PrivateLoader:
    """A loader of the same data set with Poisson sampling. Raises UsageError."""
    name = type(loader).__name__
    if not isinstance(loader, data.DataLoader) or isinstance(loader.dataset, data.IterableDataset):
        raise UsageError("loader", name, "expected a DataLoader of a data set with indices")
    dataset: Any = loader.dataset
    is_plain = type(loader.sampler) in (data.SequentialSampler, data.RandomSampler)
    if not (is_plain and loader.batch_size and 0 < len(dataset) == length_hint(loader.sampler)):
        why = "expected one with samples, a batch_size and no sampler, since all samples are drawn"
        raise UsageError("loader", name, f"{why} alike; choose some with torch.utils.data.Subset")
    batches = PoissonSampler(len(dataset), loader.batch_size)
    collate = wrap_collate_with_empty(collate_fn=loader.collate_fn)
    collate([dataset[0]])  # shows it the form of an empty batch
    kept = {argument: getattr(loader, argument) for argument in INHERITED_ARGUMENTS}
    return PrivateLoader(dataset, batch_sampler=batches, collate_fn=collate, **kept)
