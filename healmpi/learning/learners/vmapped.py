"""The vmap learner: trains several nodes in one pass through any network. It is meant for GPUs.

Source: model ensembling with `torch.func.vmap` and `functional_call`, from torch's documentation.
torch turns the linear layers of a chunk of nodes into batched matrix products, and their
convolutions into grouped ones.

A node gets the same batches and the same steps as with the serial learner (serial.py), which also
checks the network and evaluates. The last bits differ, and so do the random numbers of dropout.

Libraries choose their algorithms by the shape and the alignment of arrays. So every node has a fixed
slot in a chunk of a fixed width, both computed from the sizes of all nodes of the run. Slots without
a job are computed too. The bits of a node thus do not depend on the rank or on which nodes train.

Only nodes with equally many steps share a chunk; BatchNorm and custom tasks also need equal batch
sizes. A half-empty chunk costs as much as a full one. `augment`, a task's own optimizer, nn.LSTM, and
BERT and its relatives on padded texts are refused before the run.
"""

import collections
import itertools
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.func import functional_call, vmap
from torch.nn.attention import SDPBackend, sdpa_kernel

from healmpi import streams
from healmpi.datasets import lazy_rows
from healmpi.datasets.targets import IGNORED
from healmpi.learning.learners import device, ignored_targets, optimizers
from healmpi.learning.learners.learner import (
    Assignment,
    TrainingSteps,
    TrainJob,
    TrainResult,
    run_to_end,
)
from healmpi.learning.learners.options import LearnerSettings, VmapSettings
from healmpi.learning.learners.serial import Samples, SerialLearner
from healmpi.plugins import global_generators
from healmpi.settings import UsageError, error_text

TOLERANCE = {"float32": 0.02, "bfloat16": 0.2}
"""Largest relative difference from the serial learner's gradient in the trial step.

It leaves room for TF32. The trial is to find parts of a network that vmap does not reach.
"""


class Slot(NamedTuple):
    """Where a node trains.

    - rows: samples in the batch of each step, including padding
    - width: number of slots in a chunk of the nodes with these rows
    - block, place: the node is number `block * width + place` of these nodes
    """

    rows: tuple[int, ...]
    width: int
    block: int
    place: int


def batch_sizes(samples: int, settings: LearnerSettings) -> tuple[int, ...]:
    """Number of samples in each step of a node whose shard has this many."""
    size = settings.batch_size
    one_pass = [min(size, samples - first) for first in range(0, samples, size)]
    steps = settings.steps_of_job(samples)
    return tuple(itertools.islice(itertools.cycle(one_pass), steps))


def slots(sizes: Mapping[int, int], settings: VmapSettings, pads: bool) -> dict[int, Slot]:
    """The slot of each node.

    - sizes: number of samples of every node of the run
    - pads: whether batches may be padded. Then all nodes with the same number of steps can share a
      chunk; otherwise only those whose batches have the same sizes
    """
    own = {size: batch_sizes(size, settings) for size in set(sizes.values())}
    alike: dict[Any, list[int]] = {}
    for node, size in sorted(sizes.items()):
        alike.setdefault(len(own[size]) if pads else own[size], []).append(node)
    found = {}
    for nodes in alike.values():
        rows = tuple(map(max, zip(*{own[sizes[node]] for node in nodes}, strict=True)))
        # Chunks of equal width leave the fewest slots empty.
        width = -(-len(nodes) // -(-len(nodes) // settings.chunk_size))
        for number, node in enumerate(nodes):
            found[node] = Slot(rows, width, *divmod(number, width))
    return found


class _Part(NamedTuple):
    """A parameter or buffer of the network, and its place in a model."""

    name: str
    shape: torch.Size
    begin: int

    def of(self, models: torch.Tensor) -> torch.Tensor:
        """A view of its values: [..., size] -> [..., *shape]."""
        values = models[..., self.begin : self.begin + self.shape.numel()]
        return values.view((*models.shape[:-1], *self.shape))


class VmapLearner(SerialLearner):
    """Trains chunks of nodes together, and keeps models and samples on the device.

    - staging: also holds the copies of models on the device, and counts transfers
    - slots: where each node of the run trains
    """

    kind = "vmap"
    staging: device.Resident

    def __init__(self, given: Assignment):
        """Create the learner of a rank. Raises UsageError if vmap cannot train the network."""
        super().__init__(given)
        settings, vector, trained = given.settings, self.flat.vector, len(self.flat.gradient)
        assert isinstance(settings, VmapSettings)
        self.staging = device.Resident(vector, int(1e6 * settings.resident_mb))
        self._tests: dict[int, Samples] = {}
        module, memory = self.flat.module, vector.untyped_storage().data_ptr()
        parts = [
            _Part(name, one.shape, int(one.storage_offset()))
            for name, one in (*module.named_parameters(), *module.named_buffers())
            if one.untyped_storage().data_ptr() == memory
        ]
        parts.sort(key=lambda part: part.begin)
        self._trained = [part for part in parts if part.begin < trained]
        self._untrained = parts[len(self._trained) :]

        # The trial uses the same samples on every rank, so that all ranks report the same error.
        batch = self._trial_batch()
        start = vector.clone()
        # With a layer of zeros, as in LoRA, most gradients would be zero in the trial.
        noise = streams.generator(0, "vmap trial").normal(0, 0.01, trained).astype(np.float32)
        start[:trained] += torch.from_numpy(noise).to(self._device)
        with global_generators.isolated():
            self._is_random = self._uses_random_numbers(start, batch)
            self._pads = not self.task.factory and self._keeps_samples_apart(start, batch)
            self.slots = slots(given.sizes, settings, self._pads)
            self._try_step(start, batch, settings)

    # Checks before the run.

    def _begin_trial(self, start: torch.Tensor) -> None:
        self.flat.vector.copy_(start)
        self.flat.reset_others()
        self.flat.module.train()
        global_generators.seed_all(1, start.is_cuda)

    def _uses_random_numbers(self, start: torch.Tensor, batch: Samples) -> bool:
        """Whether a step advances one of the global generators."""

        def next_numbers() -> tuple[float, ...]:
            of_torch = (float(torch.rand((), device=one)) for one in ("cpu", self._device))
            return *of_torch, np.random.random(), random.random()

        self._begin_trial(start)
        without_step = next_numbers()
        self._begin_trial(start)
        self._by_autograd(batch.x.clone(), batch.y)
        return next_numbers() != without_step

    def _keeps_samples_apart(self, start: torch.Tensor, batch: Samples) -> bool:
        """Whether buffers and the outputs of a sample are independent of the batch's other samples.

        With BatchNorm they are not, so padding would change the result.
        """
        found = []
        for x in (batch.x, batch.x[:1].expand_as(batch.x)):
            self._begin_trial(start)
            first = self._outputs_to_train(x.clone())[0].detach()
            found.append(torch.cat([first.flatten(), self.flat.vector[len(self.flat.gradient) :]]))
        return torch.allclose(found[0], found[1], rtol=1e-5, atol=1e-7)

    def _try_step(self, start: torch.Tensor, batch: Samples, settings: VmapSettings) -> None:
        """Allocate the widest chunk and compute its gradients. Raises UsageError.

        Unless the network uses random numbers, they must be those of the serial learner.
        """

        def refusal(why: str) -> UsageError:
            allowed = f"torch.func.vmap cannot train this model: {why}; use 'serial' or 'auto'"
            return UsageError("learner.kind", self.kind, allowed)

        width, count = max(slot.width for slot in self.slots.values()), len(batch.y)
        self._begin_trial(start)
        try:
            self._models = start.repeat(width, 1)
            self._gradients = self.flat.gradient.repeat(width, 1)
            x, y = (one.expand(width, *one.shape).clone() for one in batch)
            shares = torch.full((width, count), 1 / count, device=self._device)
            self._differentiate(x, y, shares)
        except torch.OutOfMemoryError as error:
            allowed = f"expected a smaller number, since {width} nodes do not fit into memory"
            raise settings.refusal("chunk_size", allowed) from error
        except Exception as error:
            raise refusal(error_text(error)) from error
        self._begin_trial(start)
        self._by_autograd(batch.x.clone(), batch.y)
        trained = len(self.flat.gradient)
        for what, found, expected in (
            ("gradients", self._gradients[-1], self.flat.gradient),
            ("buffers", self._models[-1, trained:], self.flat.vector[trained:]),
        ):
            most = TOLERANCE[settings.precision] * expected.norm()
            if not self._is_random and (found - expected).norm() > most:
                raise refusal(f"its {what} differ from those of the serial learner")

    # Training.

    def train(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        return run_to_end(self.in_steps(jobs))

    def in_steps(self, jobs: Sequence[TrainJob]) -> TrainingSteps:
        results: dict[int, TrainResult] = {}
        for numbers in self.chunks(jobs):
            trained = yield from self._train_chunk([jobs[number] for number in numbers])
            results.update(zip(numbers, trained, strict=True))
        return [results[number] for number in range(len(jobs))]

    def chunks(self, jobs: Sequence[TrainJob]) -> list[list[int]]:
        """The indices of the jobs that train together."""
        found: dict[Any, list[int]] = {}
        taken: collections.Counter[Any] = collections.Counter()
        for number, job in enumerate(jobs):
            slot = self.slots[job.node]
            # A chunk has one learning rate and one seed.
            cycle = job.cycle if self._is_random or self._settings.is_scheduled else 0
            shared = slot.rows, cycle, slot.block if self._is_random else 0
            found.setdefault((shared, taken[shared, slot.place]), []).append(number)
            taken[shared, slot.place] += 1
        return list(found.values())

    def _train_chunk(self, jobs: list[TrainJob]) -> TrainingSteps:
        """Train jobs that `chunks` has put together. Pauses after each step."""
        started, settings, slot = time.perf_counter(), self._settings, self.slots[jobs[0].node]
        places, steps = [self.slots[job.node].place for job in jobs], len(slot.rows)
        # An empty slot repeats the first job, without an optimizer.
        in_slots = [places.index(place) if place in places else 0 for place in range(slot.width)]
        starts = self.staging.tensors([job.model for job in jobs])
        torch.stack([starts[number] for number in in_slots], out=self._models[: slot.width])
        self.flat.constants.fill(self._models)
        batches = self._batches(jobs, in_slots)
        parameters = [self._parameters(place) for place in places]
        optimizer, adjust = self._optimizer_of(jobs, parameters), self._adjustments(jobs, places)
        factors = optimizers.factors(settings, jobs[0].cycle, self._cycles, steps)
        key = streams.whole(self._seed, "vmap", jobs[0].cycle, slot.block, *slot.rows)
        self.flat.module.train()
        self.flat.reset_others()

        total, targets = torch.zeros((2, slot.width), device=self._device)
        for step, (x, y, share) in enumerate(batches):
            with global_generators.seeded(streams.word(key, step) >> 1, x.is_cuda, self._custom):
                loss = self._differentiate(x, y, share)
            weight = ((y != IGNORED).sum(2) * (share > 0)).sum(1) if self._has_ignored else 1
            total += loss * weight
            targets += weight
            adjust()
            rate = settings.learning_rate * next(factors)
            for group in optimizer.param_groups:
                group["lr"] = rate
            optimizer.bare_step()
            yield

        self.flat.check_constants()
        if settings.optimizer_state == "keep":
            for job, own in zip(jobs, parameters, strict=True):
                self._states[job.node] = job.incarnation, [optimizer.state[one] for one in own]
        models = self.staging.arrays(self._models[places])
        losses = (total / (targets.clamp(min=1) if self._has_ignored else steps)).tolist()
        models = [*map(self._released, jobs, models, strict=True)]
        seconds = (time.perf_counter() - started) / len(jobs)
        samples = [settings.samples_of_job(self.samples_of(job.node)) for job in jobs]
        return [
            TrainResult(job.node, model, losses[place], count, seconds, steps)
            for job, model, place, count in zip(jobs, models, places, samples, strict=True)
        ]

    def _batches(
        self, jobs: list[TrainJob], in_slots: list[int]
    ) -> Iterator[tuple[torch.Tensor, torch.Tensor, torch.Tensor]]:
        """The arguments of `_differentiate` for each step.

        - in_slots: index of the job in each slot
        """
        places, weights = self._places(jobs)
        shares = torch.tensor(weights[:, in_slots], device=self._device)
        is_lazy = self._reads_batches

        def table_of(parts: list[Samples], places: np.ndarray) -> tuple[Samples, torch.Tensor]:
            """The samples of the jobs in one table, and the rows of these places in each slot."""
            firsts = np.cumsum([0, *(len(one.y) for one in parts[:-1])])
            rows = torch.tensor((places + firsts[:, None])[:, in_slots], device=self._device)
            return Samples(*(torch.cat(column) for column in zip(*parts, strict=True))), rows

        if not is_lazy:
            table, index = table_of([self._shard_of(job) for job in jobs], places)
        for step, count in enumerate(self.slots[jobs[0].node].rows):
            if is_lazy:
                real = weights[step] > 0
                read = [
                    self._tensors(*self._read_batch(job, step, own[is_real]))
                    for job, own, is_real in zip(jobs, places[step], real, strict=True)
                ]
                table, index = table_of(read, (real * np.arange(real.shape[1]))[None])
            rows = index[0 if is_lazy else step, :, :count]
            yield table.x[rows], table.y[rows], shares[step, :, :count]

    def _places(self, jobs: list[TrainJob]) -> tuple[np.ndarray, np.ndarray]:
        """The batches of all steps.

        They are places among the samples of each job, int64 [steps, jobs, rows], and the weight of
        each in the loss, float32 of the same shape. Padding repeats a sample with the weight 0.
        """
        rows = self.slots[jobs[0].node].rows
        index = np.zeros((len(rows), len(jobs), max(rows)), np.int64)
        shares = np.zeros(index.shape, np.float32)
        keys = streams.keys(
            self._seed, "batches", [(job.node, job.incarnation, job.cycle) for job in jobs]
        )
        for number, job in enumerate(jobs):
            size, key = self.samples_of(job.node), keys[number : number + 1]
            counts = np.array(batch_sizes(size, self._settings))[:, None]
            turns, real = range(-(-counts.sum() // size)), np.arange(max(rows)) < counts
            orders = [streams.orders(key, turn, np.array([size]), size)[0] for turn in turns]
            index[:, number][real] = np.concatenate(orders)[: counts.sum()]
            shares[:, number] = real / counts
        return np.where(shares > 0, index, index[:, :, :1]), shares

    def _differentiate(
        self, x: torch.Tensor, y: torch.Tensor, shares: torch.Tensor
    ) -> torch.Tensor:
        """Compute the gradients of a chunk and update its buffers. Returns the losses, [slots].

        - x, y: a batch for each slot, [slots, rows, ...]
        - shares: weight of each sample in the loss, float32 [slots, rows]
        """
        models = self._models[: len(x)]
        leaves = {part.name: part.of(models).requires_grad_() for part in self._trained}
        # BatchNorm updates its running statistics under vmap only if they are contiguous.
        buffers = {part.name: part.of(models).clone() for part in self._untrained}
        mode = "different" if self._is_random else "error"
        # vmap would call fused attention kernels slot by slot.
        with sdpa_kernel(SDPBackend.MATH):
            losses = vmap(self._loss, randomness=mode)(leaves | buffers, x, y, shares)
        found = torch.autograd.grad(losses.sum(), list(leaves.values()))
        torch.cat([one.reshape(len(x), -1) for one in found], 1, out=self._gradients[: len(x)])
        for part in self._untrained:
            part.of(models).copy_(buffers[part.name].detach())
        return losses.detach()

    def _loss(
        self, model: dict[str, torch.Tensor], x: torch.Tensor, y: torch.Tensor, shares: torch.Tensor
    ) -> torch.Tensor:
        """The loss of one slot."""
        outputs = self._outputs_to_train(
            x, lambda x: functional_call(self.flat.module, model, (x,))
        )
        outputs = self.task.predictions(outputs)
        if self._has_ignored:
            return ignored_targets.weighted_loss(self.task, outputs, y, shares > 0)
        if not self._pads:
            return self.task.loss(outputs, y)
        # The loss of a shipped task is the mean of the losses of its samples.
        return (vmap(self.task.loss)(outputs[:, None], y[:, None]) * shares).sum()

    def _parameters(self, place: int) -> list[torch.nn.Parameter]:
        """The trained values of a slot, for the optimizer."""
        model, gradient = self._models[place], self._gradients[place]
        if self._settings.weight_decay_on == "all":
            return [optimizers.shared(model[: len(gradient)], gradient)]
        return [optimizers.shared(part.of(model), part.of(gradient)) for part in self._trained]

    def _optimizer_of(
        self, jobs: list[TrainJob], parameters: list[list[torch.nn.Parameter]]
    ) -> optimizers.Adam | optimizers.Sgd:
        """An optimizer with the state of each job's node. parameters: those of each job."""
        optimizer = optimizers.make(self._settings, list(itertools.chain(*parameters)))
        for job, own in zip(jobs, parameters, strict=True):
            state = self._state_of(job)
            if state is None and self._settings.momentum:
                # Fused SGD needs a momentum for all of its parameters or for none.
                state = [{"momentum_buffer": torch.zeros_like(one)} for one in own]
            if state is not None:
                optimizer.state.update(zip(own, state, strict=True))
        return optimizer

    def _adjustments(self, jobs: list[TrainJob], places: list[int]) -> Callable[[], None]:
        """A function that adds FedProx's term and corrections to the gradients, and clips them."""
        gradients = self._gradients[: self.slots[jobs[0].node].width]
        now = self._models[: len(gradients), : gradients.shape[1]]
        mu, most = self._settings.proximal, self._settings.clip_norm
        add_proximal = optimizers.proximal_term(gradients, now, mu) if mu else None
        corrections = [
            (place, self.staging.tensors([job.correction])[0][: gradients.shape[1]])
            for place, job in zip(places, jobs, strict=True)
            if job.correction is not None
        ]

        def adjust() -> None:
            if add_proximal:
                add_proximal()
            for place, correction in corrections:
                gradients[place] += correction
            if most:
                # The formula is that of torch's clip_grad_norm_.
                norms = torch.linalg.vector_norm(gradients, dim=1, keepdim=True)
                gradients.mul_((most / (norms + 1e-6)).clamp_(max=1.0))

        return adjust

    # Evaluation.

    def _test_batch(self, x: lazy_rows.Samples, y: np.ndarray, part: slice) -> Samples:
        if x is not self.dataset.test_x or isinstance(x, lazy_rows.LazyRows):
            return super()._test_batch(x, y, part)
        if part.start not in self._tests:
            self._tests[part.start] = super()._test_batch(x, y, part)
        return self._tests[part.start]
