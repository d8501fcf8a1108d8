"""Outer optimizers: how the mean of trained models becomes the next global model.

phi is the global model from which nodes train, and mean is the average of their trained models.
Federated averaging continues with the mean. An outer optimizer treats D = phi - mean as a gradient,
with the learning rate eta and the momentum mu:

    momentum   m <- mu m - eta D                phi <- phi + m
    nesterov   b <- mu b + D                    phi <- phi - eta (D + mu b)
    adam       m <- mu m + (1 - mu) D           phi <- phi - eta m / (sqrt(v) + tau)
               v <- 0.99 v + 0.01 D^2

Sources: FedAvgM (Hsu et al. 2019, arXiv 1909.06335), DiLoCo (Douillard et al. 2023, arXiv
2311.08105) and FedAdam (Reddi et al. 2020, arXiv 2003.00295).

Momentum and Nesterov keep no state of their own: every node derives it from the global models that
it has adopted, so a client can continue the work of a hub that has crashed.

- momentum: m is the difference of the last two global models.
- nesterov: with psi = phi + eta mu b the step is psi' = phi - eta D, phi' = psi' + mu (psi' - psi).
  A node that sees only phi' finds psi' = (phi' + mu psi) / (1 + mu). An error in psi shrinks to
  mu / (1 + mu), less than half, with each global model, so a node that has missed some soon agrees
  with the others.

A difference of two float32 models has the rounding error of the models: momentum below the last bit
of a weight is lost.

Adam's m and v cannot be derived in this way. Only the node that takes the steps has them.
"""

from __future__ import annotations

from dataclasses import fields
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.settings import option
from healmpi.state import Stateful

NONE, MOMENTUM, NESTEROV, ADAM = "none", "momentum", "nesterov", "adam"

RATES = {NONE: 0.0, MOMENTUM: 1.0, NESTEROV: 0.7, ADAM: 0.01}
"""Default learning rates: those of FedAvgM and DiLoCo, and a usual one of FedAdam."""

DECAY, TAU = 0.99, 1e-3
"""Decay rate of Adam's second moment, and the smallest size of a gradient that it distinguishes."""


def outer_option(default: str = NONE) -> Any:
    """Return the option `rule.outer`."""
    return option(
        default,
        "Outer optimizer: how the average of trained models becomes the new global model. 'none': "
        "it is the new model. 'momentum': as in FedAvgM. 'nesterov': as in DiLoCo. 'adam': as in "
        "FedAdam.",
        choices=(NONE, MOMENTUM, NESTEROV, ADAM),
    )


def rate_option() -> Any:
    """Return the option `rule.outer_rate`."""
    return option(
        0.0,
        "eta: learning rate of the outer optimizer. 0 selects the default: 1 for 'momentum', 0.7 "
        "for 'nesterov' and for GASLoC, 0.01 for 'adam'.",
        low=0.0,
        high=1e3,
    )


def momentum_option() -> Any:
    """Return the option `rule.outer_momentum`."""
    return option(0.9, "mu: momentum of the outer optimizer.", low=0.0, high=0.999)


def unused_options(section: Any, settings: Any) -> str:
    """Return a remark if options of outer optimizers are set but have no effect; otherwise ''.

    This is not an error, since a suite can set them for all of its algorithms.

    - section: `rule` of the configuration
    - settings: the settings of the chosen rule
    """
    is_off = getattr(settings, "outer", "") == NONE
    unused = [
        f"rule.{one.name}"
        for one in fields(section)
        if one.name.startswith("outer") and getattr(section, one.name) != one.default
        if is_off or not hasattr(settings, one.name)
    ]
    cause = f"rule.outer = {NONE!r}" if is_off else f"rule.name = {section.name!r}"
    return f"options that have no effect with {cause}: {', '.join(unused)}" if unused else ""


class Outer(Stateful):
    """The outer optimizer of one node. `outer_of` creates it.

    - settings: has `outer_rate` (0: the optimizer's default) and `outer_momentum`
    - buffers: number of values at the end of a model that are only averaged, such as BatchNorm's
      statistics
    - model: phi, the last global model that the node has adopted, float32 [size]; None: none yet
    """

    model: np.ndarray | None = None

    def __init__(self, settings: Any, buffers: int = 0):
        self._settings, self._buffers = settings, buffers

    def take(self, model: np.ndarray) -> None:
        """Adopt a global model, float32 [size]."""
        self.model = model

    def forget(self) -> None:
        """Forget the momentum, but not the model."""

    def step(self, mean: np.ndarray) -> np.ndarray:
        """Return the next global model, float32 [size], read-only, for `take`.

        It is the mean if the node has not adopted a global model yet, or if the step overflows.
        """
        if self.model is None:
            return mean
        rate = np.float32(self._settings.outer_rate or RATES[self._settings.outer])
        momentum = np.float32(self._settings.outer_momentum)
        with np.errstate(all="ignore"):
            found = self._step(self.model, self.model - mean, rate, momentum)
            if not is_finite(found):
                return mean
        if self._buffers:
            # A step beyond the mean could make a variance negative.
            found[-self._buffers :] = mean[-self._buffers :]
        found.flags.writeable = False
        return found

    def _step(
        self, model: np.ndarray, change: np.ndarray, rate: np.float32, momentum: np.float32
    ) -> np.ndarray:
        """Return the next global model as a new array. change: D"""
        raise NotImplementedError


class Momentum(Outer):
    """Heavy-ball momentum."""

    _before: np.ndarray | None = None  # the global model before `model`

    def take(self, model: np.ndarray) -> None:
        self._before = model if self.model is None else self.model
        self.model = model

    def forget(self) -> None:
        self._before = self.model

    def _step(
        self, model: np.ndarray, change: np.ndarray, rate: np.float32, momentum: np.float32
    ) -> np.ndarray:
        return model - rate * change + momentum * (model - self._before)


class Nesterov(Outer):
    """Nesterov's momentum, in the form of torch.optim.SGD."""

    _ahead: np.ndarray | None = None  # psi

    def take(self, model: np.ndarray) -> None:
        if self._ahead is None:
            self._ahead = model
        else:
            # A weighted mean cannot overflow.
            share = np.float32(1 / (1 + self._settings.outer_momentum))
            self._ahead = share * model + (1 - share) * self._ahead
        self.model = model

    def forget(self) -> None:
        self._ahead = self.model

    def _step(
        self, model: np.ndarray, change: np.ndarray, rate: np.float32, momentum: np.float32
    ) -> np.ndarray:
        ahead = model - rate * change
        return ahead + momentum * (ahead - self._ahead)


class Adam(Outer):
    """Adam without bias correction, as published for federated learning."""

    _moments: tuple[np.ndarray, np.ndarray] | None = None  # m, v

    def forget(self) -> None:
        self._moments = None

    def _step(
        self, model: np.ndarray, change: np.ndarray, rate: np.float32, momentum: np.float32
    ) -> np.ndarray:
        first, second = self._moments or (np.zeros_like(model), np.full_like(model, TAU**2))
        first = momentum * first + (1 - momentum) * change
        second = np.float32(DECAY) * second + np.float32(1 - DECAY) * change * change
        # An infinite second moment would freeze its weight for the rest of the run.
        self._moments = (first, second) if is_finite(second) else None
        return model - rate * first / (np.sqrt(second) + np.float32(TAU))


KINDS = {MOMENTUM: Momentum, NESTEROV: Nesterov, ADAM: Adam}


def outer_of(settings: Any, buffers: int = 0) -> Outer | None:
    """Return the outer optimizer that `settings.outer` names, or None. See `Outer`."""
    return None if settings.outer == NONE else KINDS[settings.outer](settings, buffers)
