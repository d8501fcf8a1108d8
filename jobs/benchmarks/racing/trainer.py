"""The loop that a user would write for the task of a race."""

import numpy as np
import torch
from racing.entrant import Entrant

from healmpi import streams
from healmpi.learning.convolutions import WithoutAutograd
from healmpi.learning.models.flat import FlatModel
from healmpi.runs.preparation import Prepared


class Trainer:
    """One life of a node, with the samples and the first weights that it has in a run."""

    def __init__(self, race: Prepared, entrant: Entrant, node: int, life: int):
        assert race.learner is not None
        data = race.learner.dataset
        settings = race.config.learner
        self._settings = settings
        self._task = race.learner.task
        self._inputs = torch.from_numpy(data.scaled(data.train_x[race.parts[node]]))
        self._targets = torch.from_numpy(data.train_y[race.parts[node]])
        self._rng = streams.generator(race.config.run.seed, "batches", node, life)

        self.module = race.config.chosen.model.build(data.input_shape, self._task.outputs(data))
        self._flat = FlatModel(self.module)
        self._flat.vector.copy_(torch.tensor(race.learner.initial(node)))
        parameters = self.module.parameters()
        common = {"lr": entrant.rate, "weight_decay": settings.weight_decay}
        self.optimizer: torch.optim.Optimizer
        if settings.optimizer == "sgd":
            momentum = entrant.momentum
            self.optimizer = torch.optim.SGD(parameters, momentum=momentum, fused=True, **common)
        else:
            self.optimizer = torch.optim.AdamW(parameters, fused=True, **common)

    @property
    def weights(self) -> np.ndarray:
        return self._flat.vector.detach().numpy()

    def step(self) -> None:
        order = self._rng.permutation(len(self._targets))
        rows = torch.from_numpy(order[: self._settings.batch_size])
        inputs = self._inputs[rows]
        targets = self._targets[rows]
        if isinstance(self.module, WithoutAutograd):
            self.module.backward(inputs, targets)
        else:
            self._flat.gradient.zero_()
            self._task.loss(self._task.predictions(self.module(inputs)), targets).backward()
        if 0 < self._settings.clip_norm < (norm := float(self._flat.gradient.norm())):
            self._flat.gradient *= self._settings.clip_norm / norm
        self.optimizer.step()
