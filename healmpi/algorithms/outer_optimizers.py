"""Outer optimizers: how the mean of trained models becomes the next global model.

phi is the global model from which nodes train, and mean is the average of their trained models.
Federated averaging continues with the mean. An outer optimizer treats D = phi - mean as a gradient,
with the learning rate eta and the momentum mu:

    momentum   m <- mu m - eta D                phi <- phi + m
    nesterov   b <- mu b + D                    phi <- phi - eta (D + mu b)
    adam       m <- mu m + (1 - mu) D           phi <- phi - eta m / (sqrt(v) + tau)
               v <- beta v + (1 - beta) D^2
    yogi       as adam, but                     v <- v - (1 - beta) D^2 sign(v - D^2)

Sources: FedAvgM (Hsu et al. 2019, arXiv 1909.06335), DiLoCo (Douillard et al. 2023, arXiv
2311.08105), FedAdam and FedYogi (Reddi et al. 2020, arXiv 2003.00295).

Momentum and Nesterov keep no state of their own: every node derives it from the global models that
it has adopted, so a client can continue the work of a hub that has crashed.

- momentum: m is the difference of the last two global models.
- nesterov: with psi = phi + eta mu b the step is psi' = phi - eta D, phi' = psi' + mu (psi' - psi).
  A node that sees only phi' finds psi' = (phi' + mu psi) / (1 + mu). An error in psi shrinks to
  mu / (1 + mu), less than half, with each global model, so a node that has missed some soon agrees
  with the others.

A difference of two float32 models has the rounding error of the models: momentum below the last bit
of a weight is lost.

The m and v of Adam and Yogi cannot be derived in this way. Only the node that takes the steps has
them.

The momentum is lost if newcomers replace all hubs at once. After a partition, all that clients have
learnt meanwhile counts as one large change, and the accuracy can fall.

With Flower's options (docs/algorithms.md), FedAdam and FedYogi agree with Flower within 1e-6 in
tests/algorithms/test_against_flower.py. Other models can differ more: so small a tau amplifies
rounding errors, and Flower also applies its optimizer to buffers.
"""

import math
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.settings import option
from healmpi.state import Stateful

NONE, MOMENTUM, NESTEROV, ADAM, YOGI = "none", "momentum", "nesterov", "adam", "yogi"

RATES = {NONE: 0.0, MOMENTUM: 1.0, NESTEROV: 0.7, ADAM: 0.01, YOGI: 0.01}
"""Default learning rates: those of FedAvgM and DiLoCo, and a usual one of FedAdam and FedYogi."""

TAU_SQUARED, ZERO = "tau_squared", "zero"
"""Initial values of the second moment."""

FLOWER = "flower"
"""Adam's bias correction with a count of steps that is one ahead, as in Flower's FedAdam."""


def outer_option() -> Any:
    """Return the option `rule.outer`."""
    return option(
        NONE,
        "Outer optimizer: how the average of trained models becomes the new global model. 'none': "
        "it is the new model. 'momentum': as in FedAvgM. 'nesterov': as in DiLoCo. 'adam': as in "
        "FedAdam. 'yogi': as in FedYogi.",
        choices=(NONE, MOMENTUM, NESTEROV, ADAM, YOGI),
    )


def rate_option() -> Any:
    """Return the option `rule.outer_rate`."""
    return option(
        0.0,
        "eta: learning rate of the outer optimizer. 0 selects the default: 1 for 'momentum', 0.7 "
        "for 'nesterov' and for GASLoC, 0.01 for 'adam' and 'yogi'.",
        low=0.0,
        high=1e3,
    )


def momentum_option() -> Any:
    """Return the option `rule.outer_momentum`."""
    return option(0.9, "mu: momentum of the outer optimizer.", low=0.0, high=0.999)


def decay_option() -> Any:
    """Return the option `rule.outer_decay`."""
    return option(
        0.99,
        "beta: decay rate of the second moment of the outer 'adam' and 'yogi'.",
        low=0.0,
        high=0.999999,
    )


def tau_option() -> Any:
    """Return the option `rule.outer_tau`."""
    return option(
        1e-3,
        "tau: what the outer 'adam' and 'yogi' add to the root of the second moment before they "
        "divide by it.",
        low=1e-15,  # Its square is a positive float32.
        high=1e3,
    )


def initial_option() -> Any:
    """Return the option `rule.outer_initial`."""
    return option(
        TAU_SQUARED,
        "Initial second moment of the outer 'adam' and 'yogi'. 'tau_squared': as published. "
        "'zero': as in Flower.",
        choices=(TAU_SQUARED, ZERO),
    )


def correction_option() -> Any:
    """Return the option `rule.outer_correction`."""
    return option(
        NONE,
        "Bias correction of the outer 'adam' and 'yogi'. 'none': as in FedAdam and FedYogi. "
        "'adam': step t multiplies eta by sqrt(1 - beta^t) / (1 - mu^t). 'flower': the same with "
        "t + 1, as in Flower's FedAdam.",
        choices=(NONE, ADAM, FLOWER),
    )


class Outer(Stateful):
    """The outer optimizer of one node. `outer_of` creates it.

    - settings: has `outer_rate` (0: the optimizer's default) and `outer_momentum`; for Adam and Yogi
      also `outer_decay`, `outer_tau`, `outer_initial` and `outer_correction`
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

    def memory(self) -> np.ndarray | None:
        """Return the momentum for another node with the same global model, float32 [size]."""
        raise NotImplementedError

    def recall(self, memory: np.ndarray) -> None:
        """Adopt what `memory` returned."""
        raise NotImplementedError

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

    def memory(self) -> np.ndarray | None:
        return self._before

    def recall(self, memory: np.ndarray) -> None:
        self._before = memory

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

    def memory(self) -> np.ndarray | None:
        return self._ahead

    def recall(self, memory: np.ndarray) -> None:
        self._ahead = memory

    def _step(
        self, model: np.ndarray, change: np.ndarray, rate: np.float32, momentum: np.float32
    ) -> np.ndarray:
        ahead = model - rate * change
        return ahead + momentum * (ahead - self._ahead)


class Adam(Outer):
    """Adam, by default without bias correction, as published for federated learning."""

    _moments: tuple[np.ndarray, np.ndarray] | None = None  # m, v
    _steps: int = 0  # steps in `_moments`; only a bias correction counts them

    def forget(self) -> None:
        self._moments = None

    def _step(
        self, model: np.ndarray, change: np.ndarray, rate: np.float32, momentum: np.float32
    ) -> np.ndarray:
        settings = self._settings
        if settings.outer_correction != NONE:
            self._steps = self._steps + 1 if self._moments else 1
            rate = np.float32(float(rate) * self._correction())
        initial = settings.outer_tau**2 if settings.outer_initial == TAU_SQUARED else 0.0
        first, second = self._moments or (np.zeros_like(model), np.full_like(model, initial))
        first = momentum * first + (1 - momentum) * change
        second = self._second(second, change, settings.outer_decay)
        # An infinite second moment would freeze its weight for the rest of the run.
        self._moments = (first, second) if is_finite(second) else None
        return model - rate * first / (np.sqrt(second) + np.float32(settings.outer_tau))

    def _correction(self) -> float:
        """Return the factor of eta that makes up for moments that have begun at zero."""
        settings = self._settings
        steps = self._steps + (settings.outer_correction == FLOWER)
        return math.sqrt(1 - settings.outer_decay**steps) / (1 - settings.outer_momentum**steps)

    @staticmethod
    def _second(second: np.ndarray, change: np.ndarray, decay: float) -> np.ndarray:
        """Return the next v."""
        return np.float32(decay) * second + np.float32(1 - decay) * change * change


class Yogi(Adam):
    """Adam whose v moves towards D^2 by a step that does not grow with v, so v falls slowly."""

    @staticmethod
    def _second(second: np.ndarray, change: np.ndarray, decay: float) -> np.ndarray:
        square = change * change
        return second - np.float32(1 - decay) * square * np.sign(second - square)


KINDS = {MOMENTUM: Momentum, NESTEROV: Nesterov, ADAM: Adam, YOGI: Yogi}


def outer_of(settings: Any, buffers: int = 0) -> Outer | None:
    """Return the outer optimizer that `settings.outer` names, or None. See `Outer`."""
    return None if settings.outer == NONE else KINDS[settings.outer](settings, buffers)
