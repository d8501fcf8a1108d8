"""Notices that a script has begun to train tensors which its stage does not average."""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from torch.nn.modules import module as modules

from healmpi.peer.training.model.vector.plain_names import PlainNames

CALLS_BETWEEN_LOOKS = 100
"""`insert` registers nothing. This counts no time, since the ranks of a site must look together."""

_registrations = 0
"""How many layers and parameters this process has given to modules. Comparing all layers of a
large model in each step would take a millisecond."""


def _count_registration(*_: object) -> None:
    global _registrations
    _registrations += 1


modules.register_module_module_registration_hook(_count_registration)
modules.register_module_parameter_registration_hook(_count_registration)


class TrainedTensors:
    """The parameters that a stage averages. local: the patterns of `model.local`."""

    def __init__(self, model: Any, local: Sequence[str]):
        self._model = model
        self._registrations = _registrations
        self._names = PlainNames(model)
        self._local = self._names.check_patterns(local)
        parameters = self._names.parameters
        self._averaged = {name for name, tensor in parameters.items() if tensor.requires_grad}
        self._others = self._not_averaged()
        self._calls = 0

    def _not_averaged(self) -> dict[str, Any]:
        local_ids = self._names.matching_ids(self._local)
        return {
            name: tensor
            for name, tensor in self._names.parameters.items()
            if name not in self._averaged and id(tensor) not in local_ids
        }

    def further(self) -> list[str]:
        """The names of the trained parameters that are not averaged."""
        self._calls += 1
        if _registrations != self._registrations or self._calls % CALLS_BETWEEN_LOOKS == 0:
            self._registrations = _registrations
            if not self._names.is_current():
                self._names = PlainNames(self._model)
                self._others = self._not_averaged()
        return [name for name, tensor in self._others.items() if tensor.requires_grad]

    @contextlib.contextmanager
    def all_thawed(self) -> Iterator[None]:
        """Inside, none of the averaged ones is frozen. So the next stage averages them too.

        Otherwise a GAN that freezes its two networks in turn would begin a stage in each step.
        """
        parameters = self._names.parameters
        averaged = (parameters[name] for name in self._averaged & parameters.keys())
        frozen = [tensor for tensor in averaged if not tensor.requires_grad]
        for tensor in frozen:
            tensor.requires_grad_(True)
        try:
            yield
        finally:
            for tensor in frozen:
                tensor.requires_grad_(False)
