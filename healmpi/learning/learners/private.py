"""The learner of `privacy.unit = "sample"`: DP-SGD (Abadi et al. 2016, algorithm 1).

It is the serial learner with other batches and another gradient. What follows in a step, such as
the optimizer, reads no samples and so keeps the guarantee.
"""

from collections.abc import Generator, Iterator
from operator import itemgetter
from typing import Any

import numpy as np
import torch
from torch.nn.modules.batchnorm import _BatchNorm
from torch.utils._pytree import tree_leaves, tree_map_only

from healmpi.learning import augmentation
from healmpi.learning.learners import device, ignored_targets, optimizers
from healmpi.learning.learners.learner import Assignment, TrainJob, TrainResult
from healmpi.learning.learners.serial import SerialLearner
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.privacy import randomness
from healmpi.learning.privacy.accounting import require_opacus, sampling_rate
from healmpi.learning.privacy.sample_gradients import NORMS, SampleGradients
from healmpi.learning.privacy.trial import TOLERANCE, Batch, Trial
from healmpi.learning.trial_samples import trial_samples
from healmpi.plugins import global_generators
from healmpi.settings import UsageError, error_text

TRIED = 3
"""Number of samples in a batch of the trial before the run."""


class PrivateLearner(SerialLearner):
    """Trains one model after another, with clipping for each sample, and noise."""

    def __init__(self, given: Assignment):
        """Raises UsageError if the guarantee would not hold for the network, the task or the data."""
        self.privacy = given.privacy
        require_opacus(self.privacy)
        if given.task.has_optimizer:
            raise self._refusal("the task has optimizer(parameters); use learner.optimizer instead")
        if augmentation.may_mix(given.dataset):
            raise self._refusal(
                "the data set has augment(x, targets), which may mix samples; use data.augment, or "
                "a transform of single samples"
            )
        super().__init__(given)
        module = self.flat.module.train()
        names = {id(one): name for name, one in module.named_parameters()}
        trained = {names[id(one)]: one for one in self.flat.trainable}
        # The hooks would miss that 'gpt' uses its embeddings outside their layers. So it needs a
        # backward pass for each sample, whose speed is not measured.
        singly = isinstance(given.model, Gpt)
        self._refuse_batch_norm()
        self._gradients = SampleGradients(
            module, trained, self.privacy.clip_norm, self._refusal, singly
        )
        for name in self.flat.statistics():
            raise self._gradients.refusals.keeps_statistics(name)
        self._try()
        self._gradient_of = self._noisy_gradient

    def _refusal(self, why: str) -> UsageError:
        return self.privacy.refusal("unit", why)

    def _refuse_batch_norm(self) -> None:
        """A frozen BatchNorm that stays in evaluation mode is allowed: it is a fixed function."""
        with torch.no_grad(), global_generators.isolated():
            self.flat.module(self._trial_batch(TRIED).x)  # sets the modes
        for name, part in self.flat.module.named_modules():
            if isinstance(part, _BatchNorm) and (part.training or part.running_mean is None):
                option = "" if self._custom else ", with model.norm = 'group'"
                layer = f"the layer {name} ({type(part).__name__})"
                raise self._refusal(f"{layer} mixes the samples of a batch; {NORMS}{option}")

    def _try(self) -> None:
        """Try the task and the network on a few samples. Raises UsageError."""
        stored, targets = trial_samples(self.dataset, TRIED)
        rows = np.arange(TRIED) % len(targets)
        x, y = self._tensors(stored[rows], targets[rows])
        if x.is_floating_point():  # they must differ even if the first samples are equal
            x = x.clone()
            x[1] = 2 * x[1] + torch.rand(x[1].shape, generator=torch.Generator()).to(x.device)

        def loss(outputs: Any, places: torch.Tensor, counted: slice) -> torch.Tensor:
            return self._sum_of_losses(outputs, y[places], counted)

        batch = Batch(TRIED, lambda places: self.flat.module(x[places]), loss)
        with device.repeatable(self._device):
            if self.task.factory:
                self._check_mean(x, y)
            Trial(self._gradients, batch).check()
        self.flat.check_training(0)

    def _check_mean(self, x: torch.Tensor, y: torch.Tensor) -> None:
        """Refuse a custom loss that would mean something else for single samples."""
        must = "the loss of the task must be a mean over the samples, each of which counts alone"
        with torch.no_grad(), global_generators.seeded(1, x.is_cuda):
            outputs = self.flat.module(x.clone())
            try:
                mean = self._sum_of_losses(outputs, y) / len(y)
            except Exception as error:
                raise self._refusal(f"{must}; it fails for one ({error_text(error)})") from error
            whole = mean if self._has_ignored else self._loss(outputs, y)
        if not mean.isclose(whole, TOLERANCE, TOLERANCE**2):
            found = f"it is {whole:.4g} for a batch, but {mean:.4g} on average for its samples"
            raise self._refusal(f"{must}; {found}")

    # Training.

    def _train(self, job: TrainJob) -> Generator[None, None, TrainResult]:
        self._losses = torch.zeros((), device=self._device)
        result = yield from super()._train(job)
        return result._replace(loss=float(self._losses) / max(1, result.samples))

    def _batches_of(
        self, job: TrainJob, key: np.ndarray
    ) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Poisson sampling: each sample is in each batch by chance, so a batch can be empty."""
        count = self.samples_of(job.node)
        rate = sampling_rate(count, self._settings.batch_size)
        place = job.node, job.incarnation, job.cycle, *self._checksums(job)
        rng = randomness.generator(self.noise_seed, "private batches", *place)
        self._expected = rate * count
        shard = self._shard_of(job) if job.node in self._samples else None
        for step in range(self._settings.steps_of_job(count)):
            places = np.sort(rng.choice(count, rng.binomial(count, rate), replace=False))
            self._place_of_step = *place, step
            if not len(places):
                yield torch.empty(0, device=self._device), torch.empty(0, device=self._device)
            elif shard is None:
                yield self._tensors(*self._read_batch(job, step, places))
            else:
                index = torch.from_numpy(places).to(self._device)
                yield shard.x.index_select(0, index), shard.y.index_select(0, index)

    def _checksums(self, job: TrainJob) -> list[int]:
        """Checksums of all that a training starts from.

        A node can train twice in a cycle. With the same noise, it would cancel in the difference.
        """
        state = tree_leaves(optimizers.as_arrays(self._state_of(job)))
        groups = [job.model], [job.correction], state
        return [
            sum(randomness.checksum(leaf) for leaf in group if isinstance(leaf, np.ndarray))
            for group in groups
        ]

    def _noisy_gradient(self, x: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        """Compute the gradient of a step. Returns the sum of the losses."""
        total = torch.zeros_like(self.flat.gradient)
        with device.repeatable(self._device):
            losses = self._gradients.clipped_sum(
                lambda x, y: self._sum_of_losses(self._outputs_to_train(x), y), x, y, total
            )
        total += self._noise_for(total)
        # The size of this batch is private, so the expected one takes its place.
        torch.div(total, self._expected, out=self.flat.gradient)
        self._losses += losses
        return losses

    def _noise_for(self, total: torch.Tensor) -> torch.Tensor:
        """Torch's generator uses 32 bits of its seed, so two of many steps would get one noise."""
        seed = self.noise_seed
        checksum = 0 if seed is None else randomness.checksum(total.cpu().numpy())
        generator = randomness.generator(seed, "noise of steps", *self._place_of_step, checksum)
        noise = torch.from_numpy(generator.standard_normal(len(total), np.float32))
        return noise.to(self._device).mul_(self.noise * self.privacy.clip_norm)

    def _sum_of_losses(self, outputs: Any, y: torch.Tensor, which: slice = slice(None)) -> Any:
        """The sum of the losses that these samples of a batch would have alone.

        A padded text has the mean of its own targets, so the lengths of others do not count.
        """
        rows = range(len(y))[which]
        if len(rows) == len(y) and not (self.task.factory or self._has_ignored):
            return self._loss(outputs, y) * len(y)
        if isinstance(outputs, torch.Tensor):  # the backward pass of one split is faster
            each = outputs.split(1)[which]
        else:
            each = tuple(tree_map_only(torch.Tensor, itemgetter([at]), outputs) for at in rows)
        return sum(map(self._loss, each, y.split(1)[which], strict=True))

    def _loss(self, outputs: Any, y: torch.Tensor) -> torch.Tensor:
        found = self.task.predictions(outputs)
        if self._has_ignored:
            return ignored_targets.loss(self.task, found, y)
        return self.task.loss(found, y)
