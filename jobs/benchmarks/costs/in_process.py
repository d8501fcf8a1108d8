"""Trainings per second in this process: of healmpi, and of a plain torch loop."""

import time
from collections.abc import Sequence

import torch

from healmpi.clocks.choose import host_of, transport_of
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.runs.preparation import Prepared, prepare

from .common import COMMON


def prepared_run(overrides: Sequence[str]) -> tuple[Config, Prepared]:
    """Prepare a run on one rank, with these options after the common ones."""
    config = Config.load(None, [*COMMON, *overrides]).resolve()
    return config, prepare(config, Ranks())


def host_rate(config: Config, prepared: Prepared) -> float:
    """Return the trainings per second in the fastest cycle of a run."""
    rates, ended = [0.0], [0.0]

    def sink(rows, groups, faults) -> None:
        ended.append(time.perf_counter())
        rates.append(int(rows.trained.sum()) / (ended[-1] - ended[-2]))

    size, average = prepared.vector_size, config.chosen.average
    transport = transport_of(prepared.clock, None, config.run.nodes, size, average, timeout_s=60.0)
    host = host_of(prepared.clock)
    host(config, transport, prepared.nodes, prepared.learner, sink, lambda progress: None).run()
    return max(rates)


class TorchLoop:
    """A straightforward implementation: a module, an optimizer and a shard for each node, without
    messages.
    """

    def __init__(self, config: Config, prepared: Prepared):
        data = config.chosen.data.load(config.run.seed)
        self._batch, self._device = config.learner.batch_size, config.learner.device
        self._steps, self._loss = config.learner.local_steps or None, config.chosen.task.loss
        self._nodes = []
        for part in prepared.parts:
            module = config.chosen.model.build(data.input_shape, data.classes).to(self._device)
            kind = torch.optim.SGD if config.learner.optimizer == "sgd" else torch.optim.Adam
            optimizer = kind(module.parameters(), lr=config.learner.learning_rate)
            x, y = (
                torch.from_numpy(data.scaled(data.train_x[part])).to(self._device),
                torch.from_numpy(data.train_y[part]).to(self._device),
            )
            self._nodes.append((module, optimizer, x, y))

    def rate(self, cycles: int) -> float:
        """Return the trainings per second in the fastest of these cycles."""
        return max(len(self._nodes) / self._cycle_s() for _ in range(cycles))

    def _cycle_s(self) -> float:
        started = time.perf_counter()
        for module, optimizer, x, y in self._nodes:
            order = torch.randperm(len(y), device=self._device)
            for rows in order.split(self._batch)[: self._steps]:
                optimizer.zero_grad()
                self._loss(module(x[rows]), y[rows]).backward()
                optimizer.step()
        if self._device == "cuda":
            torch.cuda.synchronize()
        return time.perf_counter() - started
