"""The serial learner: trains and evaluates the models of a rank's nodes, one after another.

Sources: minibatch SGD as in FedAvg's ClientUpdate (McMahan et al. 2017, algorithm 1); Adam (Kingma,
Ba 2015), whose state is kept for each node, a choice of healmpi.

One network serves all nodes: a model is copied into its vector, trained, and copied out. So the
bits of a result do not depend on the vector's memory address, on the other nodes of the rank, or on
the order of jobs. Random numbers depend on the node, its incarnation and the cycle.

The global random generators of torch, numpy and Python are seeded before each job and before each
batch of an evaluation, for dropout and custom networks. Afterwards they are restored. Custom
networks are checked first (model_checks.py).
"""

import contextlib
import functools
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch

from healmpi import streams
from healmpi.datasets import lazy_rows
from healmpi.datasets.targets import IGNORED
from healmpi.learning import cross_entropy, pooling_first, wide_perceptron
from healmpi.learning.convolutions import WithoutAutograd
from healmpi.learning.learners import (
    channels_last,
    device,
    ignored_targets,
    model_checks,
    optimizers,
    probabilities,
    task_checks,
    whole_test_set,
)
from healmpi.learning.learners.channels_last import Network
from healmpi.learning.learners.learner import (
    Assignment,
    Evaluation,
    Learner,
    Sums,
    TrainingSteps,
    TrainJob,
    TrainResult,
    evaluation_batch,
    run_to_end,
)
from healmpi.learning.learners.options import CHANNELS_LAST, CONTIGUOUS, LearnerSettings
from healmpi.learning.learners.rule_steps import GradientByRule
from healmpi.learning.learners.text_inputs import Inputs, check_lazy_tokens
from healmpi.learning.model import CustomModel
from healmpi.learning.models.flat import FlatModel
from healmpi.learning.models.mlp import Mlp
from healmpi.learning.poisoning import poisoned
from healmpi.learning.privacy.options import SAMPLE
from healmpi.learning.task import Task, in_float64, means_of, measured
from healmpi.learning.trial_samples import trial_samples
from healmpi.plugins import global_generators
from healmpi.settings import UsageError, error_text

FORWARD_BATCH = 100
"""Samples that pass through a network at a time in an evaluation, if it keeps them apart.

With 100, the values between its layers fit into the processor's cache.
"""

MOST_EXCHANGED_OUTPUTS = 2**18
"""Ranks that divide an evaluation exchange at most so many outputs of a model, 1 MB."""

TRIED_APART = 8
"""Samples with which a trial finds out whether a custom network keeps them apart."""

GATHERED_BATCHES = 8
"""Number of training batches whose samples are copied in one call."""


class Samples(NamedTuple):
    """Samples as tensors.

    - x: float32 [samples, *input_shape], scaled; int64 for tokens, which may be stacked with their
      extras (text_inputs.py)
    - y: the targets, with the type and shape of Dataset.train_y
    """

    x: torch.Tensor
    y: torch.Tensor


class SerialLearner(Learner):
    """Trains and evaluates one model after another.

    - flat: the network that serves all nodes
    - staging: copies models into and out of it
    - logits: how its outputs become those that the task gets
    - joins_batches: whether the task measures all test samples at once, see whole_test_set.py
    """

    kind = "serial"

    def __init__(self, given: Assignment):
        """Create the learner of a rank.

        Sets the number of torch threads in this process. Raises UsageError if the model does not
        fit the data.
        """
        settings, dataset, model = given.settings, given.dataset, given.model
        torch.set_num_threads(settings.thread_count)
        super().__init__(given, device.find(settings))
        self._is_on_gpu = self._device.type == "cuda"
        self._common_seed = streams.whole(self._seed, "init common")
        self.task.prepare(dataset)
        if model.start is not None and model.start.has_same_targets(dataset):
            self.task.adopt(model.start.facts)
        model.expect(dataset, self.task)
        self._initial, self._model = given.initial, model
        self._custom = isinstance(model, CustomModel)
        self._inputs: Inputs | None = None
        if self._custom and dataset.may_lack_channel:
            self._drop_channel()
        first = self._build() if dataset.has_tokens else None
        if first is not None and dataset.may_vary:
            check_lazy_tokens(model, first)
        elif first is not None:
            self._inputs = Inputs(dataset, model, first, uses_vmap=self.kind == "vmap")
            self._inputs.connect(first)
            self.dataset, self.remark = self._inputs.data, "; ".join(self._inputs.remarks)
        self._has_ignored, self._is_lazy = self.dataset.has_ignored, dataset.is_lazy
        held = () if self._reads_batches else self._shards
        self._samples = {node: self._training_samples(node) for node in held}
        # Shipped networks use only torch's generator.
        self._any_generator = self._custom or dataset.augment is not None
        if dataset.augment is not None:
            self._check_augment(dataset.augment)
        if self.task.factory:
            self._check_task()
        findings = model_checks.Findings()
        if isinstance(model, CustomModel):
            findings = self._check_model(model)
        self._unused = findings.unused
        self.logits = probabilities.Logits()
        if self._custom and probabilities.expects_logits(self.task):
            self.logits = self._find_logits()
            self.remark = "; ".join(filter(None, (self.remark, self.logits.remark)))
        self.joins_batches = self._finds_joining_needed()
        module = self._build() if first is None else first
        hashes = model_checks.hashes if self._custom else model_checks.frozen_hashes
        self.model_hashes = {**hashes(module), **findings.marks}
        self.flat = FlatModel(module.to(self._device), self._unused)
        if self._custom:
            self.flat.count_gradients()
        with global_generators.isolated():
            self.flat.separate_constants(lambda: self._trial_step())
        self.size, self.places = self.flat.size, self.flat.places
        self.buffers = self.size - len(self.flat.gradient)
        self.staging = device.Staging(self.flat.vector, self._device.type != "cpu")
        self._common = self.staging.take()
        if task_checks.sees_its_targets(module, self.dataset, self._device):
            raise model.refusal(
                "this network reads later positions, so it sees the tokens that it must predict; "
                "use one that reads from left to right, as GPT does"
            )
        own = optimizers.of_task(self.task, self.flat, settings)
        trained = [self.flat.parameters_view]
        if settings.weight_decay_on != "all":
            trained = [optimizers.shared(one.detach(), one.grad) for one in self.flat.trainable]
        self._optimizer = own or optimizers.NodeOptimizer(optimizers.make(settings, trained))
        self._gradient_of: Callable[[torch.Tensor, torch.Tensor], torch.Tensor] = self._by_autograd
        is_plain = self._device.type == "cpu" and settings.precision == "float32"
        if isinstance(module, WithoutAutograd) and self.task.is_classification and is_plain:
            self._gradient_of = module.backward
        is_wide = type(model) is Mlp and self.size >= wide_perceptron.LEAST_PARAMETERS
        if is_wide and self.task.is_classification and is_plain and not self._has_ignored:
            self._gradient_of = functools.partial(wide_perceptron.backward, module)
        self._channels_last = channels_last.ChannelsLast(self.flat)
        self._splits_batches = not self._custom
        # vmap and the hooks of DP-SGD have their own ways through a convolution.
        is_serial = self.kind == "serial" and self.privacy.unit != SAMPLE
        if is_serial and model.may_convolve and settings.device == "cpu":
            pooling_first.reorder(module)
            self._choose_memory_format()

    def keep_share(self) -> None:
        super().keep_share()
        if self._inputs is not None:
            self._inputs.data = self.dataset

    # Models.

    def initial(self, node: int) -> np.ndarray:
        return self._common if self._initial == "common" else self.newcomer(node, 0)

    def newcomer(self, node: int, incarnation: int) -> np.ndarray:
        flat = FlatModel(self._build(self._seed_of(node, incarnation)), self._unused)
        self.flat.constants.fill(flat.vector)
        return device.Staging(flat.vector, False).take()

    def completed(self, model: np.ndarray) -> np.ndarray:
        return self.flat.constants.completed(model)

    def _seed_of(self, node: int, incarnation: int) -> int:
        return streams.whole(self._seed, "init", node, incarnation)

    def _build(self, seed: int | None = None) -> torch.nn.Module:
        """A new network on the CPU. seed: None for that of the common initial model."""
        # Use the CPU's generator, so that initial models are the same on every device.
        with global_generators.seeded(self._common_seed if seed is None else seed):
            outputs = self.task.outputs(self.dataset)
            module = self._model.build(self.dataset.input_shape, outputs)
        if self._model.start is not None:
            self._model.start.fill(module, outputs)
        if self._inputs is not None:
            self._inputs.connect(module)
        shape = self.task.output_shape(self.dataset)
        if not (self._custom or self.dataset.classes or shape is None or len(shape) == 1):
            # Shipped networks return all numbers of a sample in one row.
            module.register_forward_hook(lambda module, x, out: out.view(len(out), *shape))
        return module

    def _drop_channel(self) -> None:
        """Keep samples with the two axes that the user gave them, if the network takes those."""
        given = self.dataset
        self.dataset = replace(given, input_shape=given.input_shape[1:])
        try:
            self._build()
        except UsageError as first:
            self.dataset = given
            try:
                self._build()
            except UsageError:
                raise first from first.__cause__

    def _trial_batch(self, count: int = 0) -> Samples:
        """Samples that are the same on every rank. count: 0 for as many as in the largest batch."""
        count = count or min(self._settings.batch_size, max(self._sizes.values()))
        return self._tensors(*trial_samples(self.dataset, count))

    def _trial_step(self) -> None:
        self.flat.module.train()
        global_generators.seed_all(1, self._is_on_gpu)
        self._by_autograd(*self._trial_batch())

    def _choose_memory_format(self) -> None:
        """Choose channels last if the network gains and works with it. All ranks find the same."""
        gains = channels_last.gains(self.flat.module, self.dataset.input_shape)
        if self._settings.memory_format == CONTIGUOUS or not gains:
            return
        if self._custom:
            counts = {batch.size for batch in self._extreme_batches()}
            x = self._trial_batch(max(*counts, TRIED_APART)).x
            flat = FlatModel(self._build(), self._unused)
            if not channels_last.works(flat, x, counts):
                return
            self._splits_batches = channels_last.keeps_samples_apart(flat, x[:TRIED_APART])
        self.memory_format = CHANNELS_LAST
        found = f"{CHANNELS_LAST}, {self._splits_batches}"
        self.model_hashes = {
            **self.model_hashes,
            "the result of its trial with channels last": found,
        }

    def _find_logits(self) -> probabilities.Logits:
        """Try whether a custom network returns probabilities. All ranks find the same."""
        module = self._build().to(self._device)
        batch = self._trial_batch()
        with global_generators.seeded(1, self._is_on_gpu):
            return probabilities.logits_for(self.task, module, batch.x)

    def _finds_joining_needed(self) -> bool:
        """Whether the task gets all test samples at once. Raises UsageError."""

        def predict(x: np.ndarray, y: np.ndarray) -> tuple[Any, torch.Tensor]:
            module = self._build().to(self._device)
            batch = self._tensors(x, y)
            return self.task.predictions(module.eval()(batch.x)), batch.y

        with torch.no_grad(), global_generators.seeded(1, self._is_on_gpu):
            size = self._test_batch_size()
            return whole_test_set.is_needed(self.task, self.dataset, size, predict)

    def _check_task(self) -> None:
        """Try a custom task before the run. Raises UsageError."""
        module = self._build().to(self._device)
        batch = self._trial_batch(self._settings.batch_size)
        with global_generators.seeded(1, self._is_on_gpu):
            task_checks.try_task(self.task, module, *batch)

    def _check_model(self, model: CustomModel) -> model_checks.Findings:
        """Check a custom network before the run. Raises UsageError."""
        seeds = [self._common_seed]
        if self._initial == "independent" and len(self._sizes) > 1:
            seeds += [self._seed_of(node, 0) for node in (0, 1)]
        batches = self._extreme_batches()
        return model_checks.check(
            model, self._build, seeds, self.dataset, batches, self._device, self.task
        )

    def _extreme_batches(self) -> tuple[model_checks.Batch, ...]:
        settings = self._settings
        return model_checks.batches(self._sizes, settings.batch_size, settings.local_steps)

    def _check_augment(self, augment: Callable[[torch.Tensor, torch.Tensor], Any]) -> None:
        """Raise UsageError if a custom data set does not augment samples as it should."""

        def refusal(allowed: str) -> UsageError:
            allowed = f"its augment(x, targets) must {allowed}"
            return UsageError("data.factory", self.dataset.name, allowed)

        found = []
        for _ in range(2):
            x, y = self._trial_batch(self._settings.batch_size)
            if self.dataset.has_tokens and x.ndim == 3:
                x = x[:, 0]
            with global_generators.seeded(1, self._is_on_gpu):
                try:
                    found.append(tuple(augment(x, y)))
                except Exception as error:
                    raise refusal(f"not fail ({error_text(error)})") from error
            shapes = [one.shape for one in found[-1] if isinstance(one, torch.Tensor)]
            if len(shapes) != 2 or shapes[0] != x.shape or shapes[1][:1] != x.shape[:1]:
                both = "return two tensors: x with its shape unchanged, and one target per sample"
                raise refusal(both)
        if not all(torch.equal(*both) for both in zip(*found, strict=True)):
            source = "the global generators of torch, numpy or Python"
            raise refusal(f"take random numbers from {source}")

    # Training.

    def train(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        with global_generators.isolated():
            return [run_to_end(self._train(job)) for job in jobs]

    def in_steps(self, jobs: Sequence[TrainJob]) -> TrainingSteps:
        results = []
        apart = global_generators.Apart() if self._any_generator else contextlib.nullcontext()
        for job in jobs:
            steps = self._train(job)
            while True:
                # Only this code uses torch's generators, and shipped networks use no others.
                with apart:
                    try:
                        next(steps)
                    except StopIteration as end:
                        results.append(end.value)
                        break
                yield
        return results

    def _train(self, job: TrainJob) -> Generator[None, None, TrainResult]:
        """Train a node. Pauses after each step.

        Most of the time is spent in the loop. So attributes are looked up before it, and values are
        read from torch only after it.
        """
        started = time.perf_counter()
        if not self.flat.module.training:
            self.flat.module.train()
        self.staging.put(job.model)
        self.flat.reset_others()
        self._optimizer.load(self._state_of(job))
        key = streams.keys(self._seed, "batches", [(job.node, job.incarnation, job.cycle)])
        global_generators.seed_all(int(key[0]) >> 1, self._is_on_gpu, self._any_generator)
        gradient_of, adjust = self._gradient_of, self._adjustment(job)
        if job.step_gradient is not None:
            gradient_of = GradientByRule(self.flat, self.staging, gradient_of, job.step_gradient)
        step, augment = self._optimizer.step, self.dataset.augment
        total, targets = torch.zeros((2,), device=self._device)
        steps, empty, samples, has_ignored = 0, 0, 0, self._has_ignored
        for x, y in self._batches_of(job, key):
            if not len(y):  # only with Poisson sampling
                empty += 1
            elif augment is not None:
                x, y = augment(x, y)
            loss = gradient_of(x, y)
            if adjust is not None:
                adjust()
            step()
            if has_ignored:
                count = (y != IGNORED).sum()
                loss, targets = loss * count, targets + count
            total += loss
            steps += 1
            samples += len(y)
            yield
        mean = float(total) / (max(1, float(targets)) if has_ignored else steps)
        if self._settings.optimizer_state == "keep":
            self._states[job.node] = job.incarnation, self._optimizer.state()
        self.flat.check_training(steps - empty)
        model = self._released(job, self.staging.take())
        return TrainResult(job.node, model, mean, samples, time.perf_counter() - started, steps)

    def _statistics(self) -> list[str]:
        return self.flat.statistics()

    def _batches_of(
        self, job: TrainJob, key: np.ndarray
    ) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Return x and y of each step. key: see `_orders`."""
        size = self._settings.batch_size
        orders = _orders(self.samples_of(job.node), key, self._settings)
        if job.node in self._samples:
            return _batches(self._shard_of(job), orders, size)
        batches = (order[at : at + size] for order in orders for at in range(0, len(order), size))
        return (self._tensors(*self._read_batch(job, *step)) for step in enumerate(batches))

    def _shard_of(self, job: TrainJob) -> Samples:
        """All samples of a job, unless they are lazy."""
        return (
            self._training_samples(job.node, job.poison) if job.poison else self._samples[job.node]
        )

    def _by_autograd(self, x: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        """Compute the gradient of a batch. Returns its loss."""
        if self.memory_format == CHANNELS_LAST:
            return self._channels_last.attempt(functools.partial(self._backward, x, y))
        return self._backward(x, y, self.flat.module)

    def _backward(self, x: torch.Tensor, y: torch.Tensor, network: Network) -> torch.Tensor:
        self.flat.gradient.zero_()
        with device.repeatable(self._device):
            outputs = self.task.predictions(self._outputs_to_train(x, network))
            loss = (
                ignored_targets.loss(self.task, outputs, y)
                if self._has_ignored
                else self.task.loss(outputs, y)
            )
            loss.backward()
        return loss.detach()

    def _outputs_to_train(self, x: torch.Tensor, network: Network | None = None) -> Any:
        """The outputs of a batch in training, in float32 whatever the precision is.

        - network: what to call instead of the module
        """
        network = network or self.flat.module
        if self._settings.precision == "float32":
            return self.logits.in_training(network(x))
        with torch.autocast(self._device.type, torch.bfloat16):
            outputs = network(x)
        outputs = outputs.float() if isinstance(outputs, torch.Tensor) else outputs
        return self.logits.in_training(outputs)

    def _adjustment(self, job: TrainJob) -> Callable[[], None] | None:
        """A function to call before each step of the optimizer; None if there is nothing to do.

        It adds FedProx's proximal term and the learning rule's correction to the gradient, clips it,
        and sets the learning rate.
        """
        gradient, now, mu = self.flat.gradient, self.flat.parameters_view, self._settings.proximal
        terms: list[Callable[[], Any]] = []
        if mu:
            terms.append(optimizers.proximal_term(gradient, now, mu))
        if job.correction is not None:
            fixed = torch.tensor(job.correction[: len(gradient)], device=self._device)
            terms.append(lambda: gradient.add_(fixed))
        if self._settings.clip_norm:
            trainable, most = self.flat.trainable, self._settings.clip_norm
            terms.append(lambda: torch.nn.utils.clip_grad_norm_(trainable, most))
        if self._settings.is_scheduled:
            steps = self._settings.steps_of_job(self.samples_of(job.node))
            factors = optimizers.factors(self._settings, job.cycle, self._cycles, steps)
            terms.append(lambda: self._optimizer.scale_rate(next(factors)))

        def adjust() -> None:
            with torch.no_grad():
                for term in terms:
                    term()

        return adjust if terms else None

    def _training_samples(self, node: int, poison: str = "") -> Samples:
        assert len(self._shards[node]) > 0, "a node needs at least one sample"
        return self._tensors(*poisoned(self.dataset, self._shards[node], poison))

    def _tensors(self, x: np.ndarray, y: np.ndarray) -> Samples:
        """Scale stored samples and copy them to the device."""
        scaled = torch.from_numpy(self.dataset.scaled(x))
        return Samples(scaled.to(self._device), torch.from_numpy(y.copy()).to(self._device))

    # Another rank can do a job: it gets the samples, unless they are lazy, and computes the same
    # bits.

    def pack_job(self, job: TrainJob) -> Any:
        """Everything that another rank needs for a job, as plain data for `train_packed`."""
        incarnation, state = self._states.get(job.node, (0, None))
        shard, samples = self._shards[job.node], None
        if not self._is_lazy:
            job, samples = job._replace(poison=""), poisoned(self.dataset, shard, job.poison)
        return tuple(job), shard, samples, incarnation, optimizers.as_arrays(state)

    def train_packed(self, packed: Any) -> Any:
        """Do a job for another rank. Returns plain data for its `unpack_result`."""
        fields, shard, samples, incarnation, state = packed
        job = TrainJob(*fields)
        self._shards[job.node] = shard
        if samples is not None:
            self._samples[job.node] = self._tensors(*samples)
        if state is not None:
            self._states[job.node] = incarnation, optimizers.as_tensors(state, self._device)
        (result,) = self.train([job])
        del self._shards[job.node]
        self._samples.pop(job.node, None)
        incarnation, state = self._states.pop(job.node, (0, None))
        return tuple(result), incarnation, optimizers.as_arrays(state)

    def unpack_result(self, packed: Any) -> TrainResult:
        """Store what `train_packed` returned on another rank."""
        fields, incarnation, state = packed
        result = TrainResult(*fields)
        if state is not None:
            self._states[result.node] = incarnation, optimizers.as_tensors(state, self._device)
        result.model.setflags(write=False)
        return result

    # Evaluation.

    def _test_batch_size(self) -> int:
        return evaluation_batch(self.task, self.dataset)

    def _test_batches(self, count: int) -> list[slice]:
        return [slice(0, count)] if self.joins_batches and count else super()._test_batches(count)

    def _sums(
        self,
        models: Sequence[np.ndarray],
        x: lazy_rows.Samples,
        y: np.ndarray,
        batch: slice,
        task: Task,
    ) -> list[Sums]:
        with torch.no_grad(), global_generators.isolated():
            if self.joins_batches:
                return [self._sums_of_all(model, x, y, task) for model in models]
            samples = self._test_batch(x, y, batch)
            return [
                self._sums_of(self._outputs_of(model, samples.x, batch), samples.y, task)
                for model in models
            ]

    def _sums_of_all(
        self, model: np.ndarray, x: lazy_rows.Samples, y: np.ndarray, task: Task
    ) -> Sums:
        """The loss is computed batch by batch, and `measure` is called once."""
        batches, loss = [], np.float64(0)
        for batch in super()._test_batches(len(y)):
            samples = self._test_batch(x, y, batch)
            outputs = self.task.predictions(self._outputs_of(model, samples.x, batch))
            loss += in_float64(task.loss(outputs, samples.y)) * len(samples.y)
            batches.append((outputs, samples.y))
        found = measured(task, *whole_test_set.joined(batches))
        return {"loss": loss} | {name: value * len(y) for name, value in found.items()}

    def _sums_of(self, outputs: Any, y: torch.Tensor, task: Task) -> Sums:
        if self.task.is_classification:
            hits, loss = cross_entropy.scores(outputs, y, len(self.tested))
            return {"hits": hits, "loss": loss}
        whole, sums = (self.task.predictions(outputs), y), Sums()
        for piece in ignored_targets.pieces(task, *whole) if self._has_ignored else [whole]:
            weight = piece[1].numel() if self._has_ignored else len(y)
            for name, mean in means_of(task, *piece).items():
                # Sums are in float64, so that they do not depend on the size of the test set.
                sums[name] = sums.get(name, 0.0) + mean * weight
        return sums

    def _results(self, totals: Sequence[Sums], y: np.ndarray, task: Task) -> list[Evaluation]:
        if self.task.is_classification:
            return super()._results(totals, y, task)
        count = len(y)
        if self._has_ignored:
            count = sum(lazy_rows.by_blocks(lambda some: int((some != IGNORED).sum()), y))
        return [
            _evaluation(task, {name: np.asarray(total / count) for name, total in one.items()})
            for one in totals
        ]

    def _outputs_of(self, model: np.ndarray, x: torch.Tensor, batch: slice) -> torch.Tensor:
        """The outputs of a model for samples of this test batch."""
        self.flat.module.eval()
        self.staging.put(model)
        self.flat.reset_others()
        # All models get the same random numbers, whatever else is evaluated on this rank.
        seed = streams.whole(self._seed, "evaluation", batch.start)
        global_generators.seed_all(seed, self._is_on_gpu, self._custom)
        return self._outputs(x)

    # A test set with few outputs is divided more finely than by batches. Ranks then exchange the
    # outputs of each forward pass, since the loss of a batch depends on the order of its sum.

    @property
    def _divides_batches(self) -> bool:
        is_small = len(self.dataset.test_y) * len(self.tested) <= MOST_EXCHANGED_OUTPUTS
        fits = self._test_batch_size() % FORWARD_BATCH == 0
        return self.task.is_classification and not self._custom and is_small and fits

    def test_pieces(self) -> list[slice]:
        if not self._divides_batches:
            return super().test_pieces()
        firsts = range(0, len(self.dataset.test_y), FORWARD_BATCH)
        return [slice(first, first + FORWARD_BATCH) for first in firsts]

    def evaluate_pieces(
        self, model: np.ndarray, pieces: Sequence[slice], with_trigger: bool
    ) -> list[Any]:
        if not self._divides_batches:
            return super().evaluate_pieces(model, pieces, with_trigger)
        x, y = self._test_set(with_trigger)
        found: list[np.ndarray] = []
        with torch.no_grad(), global_generators.isolated():
            for batch in self._test_batches(len(y)):
                if inside := [one for one in pieces if batch.start <= one.start < batch.stop]:
                    rows = slice(inside[0].start - batch.start, inside[-1].stop - batch.start)
                    outputs = self._outputs_of(model, self._test_batch(x, y, batch).x[rows], batch)
                    found += [
                        one.cpu().contiguous().numpy() for one in outputs.split(FORWARD_BATCH)
                    ]
        return found

    def joined(self, parts: Sequence[Any], with_trigger: bool) -> Evaluation:
        if self._divides_batches:
            _, y = self._test_set(with_trigger)
            outputs = torch.from_numpy(np.concatenate(parts)).to(self._device)
            parts = [
                self._sums_of(
                    outputs[batch], torch.tensor(y[batch], device=self._device), self.task
                )
                for batch in self._test_batches(len(y))
            ]
        return super().joined(parts, with_trigger)

    def _test_batch(self, x: lazy_rows.Samples, y: np.ndarray, part: slice) -> Samples:
        """A part of stored test samples, on the device."""
        return self._tensors(self._test_rows(x, part), y[part])

    def _outputs(self, x: torch.Tensor) -> torch.Tensor:
        # A custom network in the usual format keeps the bits that it has with whole batches.
        in_parts = self._splits_batches if self.memory_format == CHANNELS_LAST else not self._custom
        parts = [self._forward(part) for part in (x.split(FORWARD_BATCH) if in_parts else [x])]
        return self.logits.in_evaluation(parts[0] if len(parts) == 1 else torch.cat(parts))

    def _forward(self, x: torch.Tensor) -> Any:
        if self.memory_format == CHANNELS_LAST:
            return self._channels_last.attempt(lambda network: network(x))
        # A custom module may change its input, which the next model needs, too.
        return self.flat.module(x.clone() if self._custom else x)


def _evaluation(task: Task, means: Mapping[str, np.ndarray]) -> Evaluation:
    with np.errstate(all="ignore"):
        values = task.evaluate(means)
    found = [(float(values[score.name]), score.worst) for score in task.scores]
    # NaN would mean "not evaluated", so a model with NaN outputs gets the worst value.
    scores = tuple(worst if np.isnan(value) else value for value, worst in found)
    return Evaluation(float("nan"), float(means["loss"]), np.zeros(0, np.int64), scores)


def _orders(samples: int, key: np.ndarray, settings: LearnerSettings) -> Iterator[np.ndarray]:
    """For each pass of a job over a node's samples, their places in a new random order.

    The last pass may end early. The last batch of a pass can be smaller.

    - key: key of the random order, see `streams.orders`
    """
    size = settings.batch_size
    batches = -(-samples // size)
    steps = settings.local_steps or settings.local_epochs * batches
    for turn in range(-(-steps // batches)):
        (order,) = streams.orders(key, turn, np.array([samples]), samples)
        yield order[: (steps - turn * batches) * size]


def _batches(
    shard: Samples, orders: Iterator[np.ndarray], size: int
) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    """Return x and y of each step. orders: see `_orders`; size: samples in a batch."""
    for order in orders:
        # Copy a few batches at a time and split them: fewer calls, and still little memory.
        for index in torch.from_numpy(order).to(shard.y.device).split(GATHERED_BATCHES * size):
            yield from zip(
                shard.x.index_select(0, index).split(size),
                shard.y.index_select(0, index).split(size),
                strict=True,
            )
