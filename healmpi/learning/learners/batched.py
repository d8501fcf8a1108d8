"""The batched learner: trains and evaluates the perceptrons of all nodes of a rank together.

It uses the same batches in the same order as the serial learner (serial.py) and computes the same
steps. Only the order of additions differs, which changes the last bits. The result of a node
depends on its own samples, model and random streams, and on the number of samples of all nodes. It
does not depend on which nodes are on the rank or train in the cycle (perceptrons.py explains why).

Nodes with the same number of batches are trained together, as many at a time as fit into the
processor's cache. A node with fewer samples in a batch gets rows of zeros as padding.
"""

import itertools
import math
import time
from collections.abc import Collection, Sequence

import numpy as np
import torch
from torch.nn.functional import pad

from healmpi import streams
from healmpi.datasets import lazy_rows
from healmpi.datasets.data import Dataset
from healmpi.learning import cross_entropy
from healmpi.learning.learners import device, optimizers
from healmpi.learning.learners.learner import (
    Assignment,
    Learner,
    Sums,
    TrainingSteps,
    TrainJob,
    TrainResult,
    read_at_a_time,
)
from healmpi.learning.learners.perceptrons import (
    CHECKED_MODELS,
    LARGE,
    Optimizer,
    Perceptrons,
    aligned,
    independent_of_batch,
)
from healmpi.learning.learners.serial import SerialLearner
from healmpi.learning.model import widths_of
from healmpi.learning.poisoning import poisoned
from healmpi.learning.task import Task

CACHE_BYTES, GPU_BYTES = 2**23, 2**30
"""Memory limit for the models that are trained together, including one batch for each.

On CPUs, training more models together is slower: by an eighth with 32 MB.
"""

_NO_SAMPLE = -1
"""Stands for padding among the places of lazy samples."""


def models_at_a_time(widths: Sequence[int], rows: int, on_cpu: bool) -> int:
    """Largest number of perceptrons to train together.

    - widths: widths of the layers, the input first
    - rows: number of samples in a batch
    - on_cpu: whether a CPU trains them
    """
    weights = sum(aligned(inside + 1) * outside for inside, outside in itertools.pairwise(widths))
    floats = rows * aligned(widths[0] + 1) + 2 * weights
    return (CACHE_BYTES if on_cpu else GPU_BYTES) // (4 * floats)


def is_faster(widths: Sequence[int], rows: int, on_cpu: bool) -> bool:
    """Whether training perceptrons together is faster than one after another.

    The arguments are those of `models_at_a_time`.
    """
    # It is not faster if only one model fits, or for large models whose batches are mostly padding.
    size = sum((inside + 1) * outside for inside, outside in itertools.pairwise(widths))
    mostly_padding = 2 * rows <= aligned(rows) and size >= LARGE
    return models_at_a_time(widths, rows, on_cpu) > 1 and not mostly_padding


class BatchedLearner(Learner):
    """Trains and evaluates perceptrons together."""

    kind = "batched"

    def __init__(self, given: Assignment):
        super().__init__(given, device.find(given.settings))
        dataset, shards, sizes = given.dataset, given.shards, [*given.sizes.values()]
        # The serial learner creates the initial models.
        start = self._start = SerialLearner(given._replace(shards={}))
        self.size, self.places, self.model_hashes = start.size, start.places, start.model_hashes
        self.initial, self.newcomer = start.initial, start.newcomer  # type: ignore[method-assign]

        # The samples of all nodes are in one table, node by node, unless they are lazy.
        is_held = shards and not self._reads_batches
        rows = np.concatenate(list(shards.values())) if is_held else np.empty(0, np.int64)
        self._table = _Table(dataset, dataset.train_x[rows], dataset.train_y[rows], self._device)
        firsts = itertools.accumulate((len(shard) for shard in shards.values()), initial=0)
        self._rows = {
            node: (first, len(shard))
            for (node, shard), first in zip(shards.items(), firsts, strict=False)
        }
        # (node, kind of poisoning) -> rows of the poisoned samples in the table
        self._poisoned: dict[tuple[int, str], Rows] = {}

        self._batches = _Batches(sizes, given.settings.batch_size, self._device)
        self._counts = {node: self._batches.count(len(shard)) for node, shard in shards.items()}
        widths = widths_of(given.model, dataset)
        assert widths is not None, "only perceptrons can be trained in batches"
        most = models_at_a_time(widths, self._batches.rows, self._device.type == "cpu")
        self._net = Perceptrons(widths, max(1, min(len(shards), most)), self._device)
        self._optimizer = Optimizer(given.settings, self._net)

    def keep_share(self) -> None:
        super().keep_share()
        self._start.dataset = self._start._given_data = self.dataset

    def is_independent_of_batch(self) -> bool:
        """Whether a node's result has the same bits regardless of the nodes trained with it.

        This is tested on this machine with the shapes of this run.
        """
        evaluated = min(read_at_a_time(self.dataset), self.dataset.sizes[1])
        return independent_of_batch(
            self._net.widths,
            tuple(self._batches.all_row_counts()),
            aligned(evaluated + 1),
            self._device,
            # A GPU's library may use another algorithm for many models than for a few.
            CHECKED_MODELS if self._device.type == "cpu" else self._net.most,
            torch.get_num_threads(),
        )

    # Training.

    def train(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        # what the jobs have in common, see _train -> indices of the jobs
        groups: dict[tuple[int, bool, bool, int], list[int]] = {}
        for place, job in enumerate(jobs):
            has_state = bool(self._states) and self._state_of(job) is not None
            cycle = job.cycle if self._settings.is_scheduled else 0
            shared = self._counts[job.node], job.correction is None, has_state, cycle
            groups.setdefault(shared, []).append(place)
        if not self._reads_batches:
            wanted = {(job.node, job.poison) for job in jobs if job.poison}
            self._poison(wanted - self._poisoned.keys())
        results: dict[int, TrainResult] = {}
        with torch.inference_mode():
            for (batches, *_), places in groups.items():
                for first in range(0, len(places), self._net.most):
                    some = places[first : first + self._net.most]
                    trained = self._train([jobs[place] for place in some], batches)
                    results.update(zip(some, trained, strict=True))
        return [results[place] for place in range(len(jobs))]

    def in_steps(self, jobs: Sequence[TrainJob]) -> TrainingSteps:
        """Like `train`.

        It does not pause, since all nodes together take only as long as one step of a large model.
        """
        yield from ()
        return self.train(jobs)

    def _train(self, jobs: list[TrainJob], batches: int) -> list[TrainResult]:
        """Train models together.

        All jobs must have the same number of batches and, if the learning rate has a schedule, the
        same cycle. Either all or none of the jobs have a correction, and the same holds for an
        optimizer state.
        """
        started, settings, net = time.perf_counter(), self._settings, self._net
        corrections: list[torch.Tensor] = []
        if jobs[0].correction is not None:
            net.put([job.correction[: self.size] for job in jobs if job.correction is not None])
            corrections = [weights[: len(jobs)].clone() for weights in net.weights]
        net.put([job.model for job in jobs])
        states = [self._state_of(job) for job in jobs] if self._states else []
        steps = settings.local_steps or settings.local_epochs * batches
        rates = None
        if settings.is_scheduled:
            rates = optimizers.factors(settings, jobs[0].cycle, self._cycles, steps)
        self._optimizer.begin(len(jobs), states, corrections, rates)

        losses, samples = self._take_steps(jobs, batches, steps)

        if settings.optimizer_state == "keep":
            self._states |= {
                job.node: (job.incarnation, state)
                for job, state in zip(jobs, self._optimizer.states(), strict=False)
            }
        models, means = net.take(len(jobs)), (losses / steps).tolist()
        models = [*map(self._released, jobs, models, strict=True)]
        seconds = (time.perf_counter() - started) / len(jobs)
        return [
            TrainResult(job.node, model, loss, taken, seconds, steps)
            for job, model, loss, taken in zip(jobs, models, means, samples, strict=True)
        ]

    def _take_steps(
        self, jobs: list[TrainJob], batches: int, steps: int
    ) -> tuple[torch.Tensor, list[int]]:
        """Do all steps. Returns the sum of each job's losses, [jobs], and its number of samples."""
        keys = streams.keys(
            self._seed, "batches", [(job.node, job.incarnation, job.cycle) for job in jobs]
        )
        is_lazy = self._reads_batches
        shards = [(0, self.samples_of(job.node)) if is_lazy else self._rows_of(job) for job in jobs]
        passes = self._batches.passes(shards, batches, _NO_SAMPLE if is_lazy else self._table.count)
        total = torch.zeros(len(jobs), device=self._device)
        for turn in range(-(-steps // batches)):
            order = passes.order(keys, turn)
            for number in range(min(batches, steps - turn * batches)):
                rows = self._batches.rows_of(number, batches)
                table, index = self._table, order[:, number, :rows].reshape(-1)
                if is_lazy:
                    table, index = self._read(jobs, turn * batches + number, index)
                x = table.x.index_select(0, index).view(len(jobs), rows, -1)
                y = table.y.index_select(0, index).view(len(jobs), 1, rows)
                total += self._optimizer.step(x, y, passes.shares[:, number, None, :rows])
        whole, rest = divmod(steps, batches)
        size = self._settings.batch_size
        return total, [whole * count + min(count, rest * size) for _, count in shards]

    def _rows_of(self, job: TrainJob) -> Rows:
        return self._poisoned[job.node, job.poison] if job.poison else self._rows[job.node]

    def _read(
        self, jobs: list[TrainJob], step: int, places: torch.Tensor
    ) -> tuple[_Table, torch.Tensor]:
        """A table with the lazy samples of a step, and the row of each place in it.

        - places: int64 [jobs * rows], places among the samples of each job, or _NO_SAMPLE
        """
        wanted = places.cpu().numpy().reshape(len(jobs), -1)
        read = [
            self._read_batch(job, step, own[own != _NO_SAMPLE])
            for job, own in zip(jobs, wanted, strict=True)
        ]
        x, y = (np.concatenate(column) for column in zip(*read, strict=True))
        real = places != _NO_SAMPLE
        return _Table(self.dataset, x, y, self._device), (real.cumsum(0) - 1).where(real, len(y))

    def _poison(self, wanted: Collection[tuple[int, str]]) -> None:
        """Append poisoned samples to the table.

        - wanted: nodes, and how their samples are poisoned
        """
        for node, how in sorted(wanted):
            samples = poisoned(self.dataset, self._shards[node], how)
            more = _Table(self.dataset, *samples, self._device)
            self._poisoned[node, how] = self._table.append(more), more.count

    # Evaluation.

    @torch.inference_mode()
    def _sums(
        self,
        models: Sequence[np.ndarray],
        x: lazy_rows.Samples,
        y: np.ndarray,
        batch: slice,
        task: Task,
    ) -> list[Sums]:
        table = _Table(self.dataset, self._test_rows(x, batch), y[batch], self._device)
        labels, found = table.y[: table.count], []
        for begin in range(0, len(models), self._net.most):
            some = models[begin : begin + self._net.most]
            self._net.put(some)
            out = self._net.outputs(table.x.expand(len(some), -1, -1))[0][:, :, : table.count]
            hits, losses = cross_entropy.batched_scores(out, labels, len(self.tested))
            found += [{"hits": one, "loss": loss} for one, loss in zip(hits, losses, strict=True)]
        return found


class _Table:
    """A table of samples in the layout of Perceptrons.

    - x: float32 [rows, columns]: the features, a 1 for the bias, and padding
    - y: int64 [rows], the labels
    - count: number of samples; at least one row with zeros follows them
    """

    def __init__(self, dataset: Dataset, x: np.ndarray, y: np.ndarray, device: torch.device):
        scaled = dataset.scaled(x).reshape(len(x), math.prod(dataset.input_shape))
        features, self.count = scaled.shape[1], len(x)
        rows, columns = aligned(len(x) + 1), aligned(features + 1)
        table, labels = np.zeros((rows, columns), np.float32), np.zeros(rows, np.int64)
        table[: len(x), :features], table[: len(x), features], labels[: len(x)] = scaled, 1.0, y
        self.x, self.y = torch.from_numpy(table).to(device), torch.from_numpy(labels).to(device)

    def append(self, more: _Table) -> int:
        """Append other samples. Returns the index of their first row."""
        first = len(self.y)
        self.x, self.y = torch.cat([self.x, more.x]), torch.cat([self.y, more.y])
        return first


Rows = tuple[int, int]
"""The samples of a node in the table: index of the first one, and their number."""


class _Batches:
    """Sizes of batches, the same on every rank.

    - sizes: number of samples of each node of the run
    - size: number of samples in a full batch
    - rows: number of rows in a full batch, including padding
    """

    def __init__(self, sizes: Sequence[int], batch_size: int, device: torch.device):
        self.size, self.device = min(batch_size, max(sizes)), device
        self.rows = aligned(self.size)
        # The last batch of a pass is padded to the longest last batch among all nodes of the run
        # with the same number of batches. Its size thus does not depend on which nodes are on this
        # rank.
        self._last: dict[int, int] = {}
        self._known: dict[int, _Passes] = {}
        for size in set(sizes):
            count = self.count(size)
            last = aligned(size - (count - 1) * self.size)
            self._last[count] = max(self._last.get(count, 0), last)

    def count(self, size: int) -> int:
        """Number of batches in a pass over `size` samples."""
        return -(-size // self.size)

    def rows_of(self, number: int, count: int) -> int:
        """Rows of batch `number` in a pass of `count` batches."""
        return self._last[count] if number == count - 1 else self.rows

    def all_row_counts(self) -> list[int]:
        """All values that `rows_of` can return."""
        return sorted({self.rows, *self._last.values()})

    def passes(self, shards: Sequence[Rows], count: int, padding: int) -> _Passes:
        """Passes over the samples of nodes that all need `count` batches.

        - padding: index of a row with zeros
        """
        known = self._known.get(count)
        if known is None or known.shards != shards:
            # Usually the same nodes train in each cycle.
            known = self._known[count] = _Passes(self, shards, count, padding)
        return known


class _Passes:
    """Passes over the training samples of some nodes.

    - shares: weight of each sample in the mean of its batch, float32 [nodes, count, rows]
    """

    def __init__(self, batches: _Batches, shards: Sequence[Rows], count: int, padding: int):
        """The arguments are those of `_Batches.passes`."""
        self.shards, self._count, self._padding = shards, count, padding
        self._rows, self._device, size = batches.rows, batches.device, batches.size
        self._firsts, self._sizes = np.array(shards).T[:, :, None]
        self._width, self._most = count * size, int(self._sizes.max())
        there = torch.from_numpy(self._sizes) - torch.arange(0, count * size, size)
        there = there.clamp(max=size)[:, :, None]
        self.shares = ((torch.arange(self._rows) < there) / there).to(self._device)

    def order(self, keys: np.ndarray, turn: int) -> torch.Tensor:
        """The rows of a pass in random order: int64 [nodes, count, rows].

        - keys: keys of the nodes' random orders, see `streams.orders`
        - turn: index of the pass
        """
        found = np.full((len(keys), self._width), self._padding)
        order = streams.orders(keys, turn, self._sizes[:, 0], self._most)
        np.copyto(found[:, : self._most], order + self._firsts, where=order < self._sizes)
        rows = torch.from_numpy(found).view(len(keys), self._count, -1)
        more = self._rows - self._width // self._count
        return (pad(rows, (0, more), value=self._padding) if more else rows).to(self._device)
