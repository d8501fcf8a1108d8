"""A network that the user's own loop trains, seen as one vector.

The vector has the trainable parameters, then the averaged buffers (carried/buffer_roles.py), as
float32.

Unlike learning/models/flat.py, this leaves the tensors where they are, on any device and with any
precision. A span of it is read or loaded block by block, at a cost that follows the span and not
the model. Names lack the prefixes of wrappers such as DDP (vector/plain_names.py).

The carried state is what newcomers and checkpoints get beside the vector, and is never averaged:
integer buffers, frozen parameters that have changed, and the extra states of layers.
"""

import bisect
import copy
import logging
import math
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import distributed, nn
from torch.autograd.graph import increment_version
from torch.overrides import TorchFunctionMode

from healmpi.algorithms.codecs.changes import BFLOAT16, rebase
from healmpi.peer.protocol import records
from healmpi.peer.protocol.schema import SHAPE
from healmpi.peer.training.model.carried.adapters import replaced_by
from healmpi.peer.training.model.carried.buffer_roles import roles_of
from healmpi.peer.training.model.carried.captured_state import CapturedState
from healmpi.peer.training.model.carried.carried_state import CarriedTensors
from healmpi.peer.training.model.carried.dynamic_state import DynamicState
from healmpi.peer.training.model.local_layers import LocalLayers, LocalState
from healmpi.peer.training.model.optimizers.optimizers import Optimizers
from healmpi.peer.training.model.optimizers.weight_copies import WeightCopies
from healmpi.peer.training.model.steps.step_adjuster import StepAdjuster
from healmpi.peer.training.model.vector.array_views import ArrayViews
from healmpi.peer.training.model.vector.blocks import Block, blocks
from healmpi.peer.training.model.vector.plain_names import PlainNames, distinct, listed
from healmpi.peer.training.model.vector.staging import Staging
from healmpi.peer.training.model.vector.tensor_kinds import is_ordinary
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

BUFFER_RTOL = 1e-6
"""A buffer ignores relative changes up to this size. An average of constants may cause them."""

SHARD_ATTRIBUTES = ("device_mesh", "_fsdp_flattened", "ds_id")
"""Attributes of the parameters that DTensor, FSDP and DeepSpeed's ZeRO 3 spread over processes."""

NEW_TENSORS_POLL_S = 0.5
"""Time between two checks for buffers that the loop has added to the model."""


class _Cut(NamedTuple):
    """The values that a tensor and a span have in common."""

    in_tensor: slice
    in_span: slice


class _Part(NamedTuple):
    """A cut of a present tensor. array: a view of those values, if array_views.py has one."""

    name: str
    tensor: torch.Tensor
    in_tensor: slice
    in_span: slice
    array: np.ndarray | None

    def stamp(self) -> tuple[Any, ...]:
        """What changes if the loop resizes, converts or moves the tensor in place."""
        tensor = self.tensor
        if self.array is None:
            return tensor.shape, tensor.dtype, tensor.is_cpu
        return tensor.shape, tensor.dtype, tensor.data_ptr(), tensor.is_contiguous()

    def blocks_with(self, values: np.ndarray) -> Iterator[tuple[Block, np.ndarray]]:
        """Each block with its range of an array that has this part's length."""
        start = self.in_tensor.start
        for block in blocks(self.tensor.shape, start, self.in_tensor.stop):
            yield block, values[block.start - start : block.stop - start]

    def flattened(self) -> _Part:
        """The same values in fewer blocks, if the tensor has a flat view."""
        tensor = self.tensor
        if tensor.dim() > 1 and is_ordinary(tensor) and tensor.is_contiguous():
            return self._replace(tensor=tensor.detach().view(-1))
        return self


class _Span(NamedTuple):
    """The parts of a span, as they were found under the `needed` ones of `names`.

    - stamps: those of the parts then; empty where a stamp would not show the next change
    """

    names: PlainNames
    needed: list[str]
    parts: list[_Part]
    stamps: list[tuple[Any, ...]]


class BorrowedModel:
    """Reads and loads the values of the user's module in place. Raises UsageError.

    While the loop runs, another thread may use only `description` and `captured`.

    - local: patterns for the names of tensors that are left out of the vector
    - team: the team's `description`, which says which buffers are averaged; by default their values
      do
    - optimizer: as for Peer
    - size: length of the vector
    - buffers: number of its last values that are buffers
    - places: for each name of a tensor in the vector: start, stop and shape
    - frozen: the names of the parameters that are neither trained nor local
    - most_carried: limit of the bytes in `carried`, apart from those of dynamic_state.py
    """

    is_sharded = False

    def __init__(
        self,
        module: Any,
        local: Sequence[str] = (),
        team: Mapping[str, str] | None = None,
        optimizer: Any = None,
    ):
        if not isinstance(module, nn.Module):
            raise UsageError("model", type(module).__name__, "expected a torch.nn.Module")
        self.module = module
        names = PlainNames(module)
        self._names = names
        self._check_parameters()
        self._local = names.check_patterns(local)
        local_ids = names.matching_ids(self._local)
        parameters = distinct(names.parameters, but=local_ids)
        trained = {name: tensor for name, tensor in parameters.items() if tensor.requires_grad}
        if not trained:
            why = "expected patterns that leave a trained parameter to share"
            raise UsageError("model.local", [*local], why)
        frozen = {name: tensor for name, tensor in parameters.items() if name not in trained}
        buffers = names.saved_buffers()
        saved = distinct(buffers, but=local_ids)
        self.roles = roles_of(saved, team)
        averaged = self.roles.averaged
        extra_states = [name for name in names.extra_states if not names.matches(name, self._local)]
        self.dynamic_state = DynamicState(names, [*saved, *extra_states], self.roles)
        self.captured = CapturedState(self.dynamic_state)

        self.places: dict[str, tuple[int, int, tuple[int, ...]]] = {}
        self.size = 0
        for name, tensor in (trained | averaged).items():
            self.places[name] = self.size, self.size + tensor.numel(), tuple(tensor.shape)
            self.size += tensor.numel()
        self.buffers = sum(buffer.numel() for buffer in averaged.values())
        self._trained = trained
        self._order = [*self.places]
        self._stops = [stop for _, stop, _ in self.places.values()]
        self._averaged_buffers = {*averaged}
        self._spans: dict[tuple[int, int], _Span] = {}
        self._views = ArrayViews()
        self._staging = Staging()
        self.await_devices = self._staging.await_devices
        self._optimizers = Optimizers(optimizer, names.parameters.values())
        self._copies = WeightCopies(trained, self._optimizers, self._staging)
        self._local_layers = LocalLayers(
            self.names, self._local, {*buffers}, self._optimizers, self._staging
        )
        starts = {tensor: self.places[name][0] for name, tensor in trained.items()}
        self.adjuster = StepAdjuster(starts, self._optimizers)
        self.frozen = [*frozen]
        self._carried = CarriedTensors(
            self.roles.counters,
            frozen,
            replaced_by(trained),
            {tensor.shape for tensor in trained.values()},
        )
        self.most_carried = self._carried.most_bytes
        self._known = {*distinct(names.tensors, but=set()), *self.places}
        self._next_look = 0.0
        self._has_loaded = False

    def _check_parameters(self) -> None:
        parameters = self._names.parameters
        for name, parameter in parameters.items():
            if nn.parameter.is_lazy(parameter) or parameter.is_meta:
                raise self._refusal(f"{name} has no values yet; pass a batch through it first")
            if parameter.requires_grad and parameter.is_complex():
                raise self._refusal(f"{name} is complex; expected real tensors")
            if any(hasattr(parameter, mark) for mark in SHARD_ATTRIBUTES):
                raise self._refusal(f"{name} is sharded; expected the whole model in this process")
        if not any(parameter.requires_grad for parameter in parameters.values()):
            raise self._refusal("it has no parameter that is trained")

    def _refusal(self, why: str) -> UsageError:
        return UsageError("model", type(self.module).__name__, why)

    def names(self, needed: Iterable[str] | None = None) -> PlainNames:
        """The present layers and tensors. Moving a module to a device replaces its buffers.

        - needed: only the tensors with these names must be up to date
        """
        names = self._names
        is_current = names.is_current() if needed is None else names.is_current_for(needed)
        if not is_current:
            self._names = PlainNames(self.module)
        return self._names

    def _placed(self, names: PlainNames, name: str) -> torch.Tensor:
        """A tensor of the vector."""
        tensor = names.tensors.get(name, self._trained.get(name))  # an adapter renames its layer
        _, _, shape = self.places[name]
        if tensor is not None and tensor.shape != shape:
            tensor = self.roles.stand_ins.get(name)
        if tensor is None:
            raise self._refusal(
                f"{name} has been removed or resized since the Peer was made. End the training "
                "before such a change, and begin another after it"
            )
        return tensor

    def _cut(self, start: int, stop: int) -> dict[str, _Cut]:
        assert 0 <= start <= stop <= self.size, (start, stop, self.size)
        first = bisect.bisect_right(self._stops, start)
        last = bisect.bisect_left(self._stops, stop)
        cuts = {}
        for name in self._order[first : last + 1]:
            begin, end, _ = self.places[name]
            low = max(start, begin)
            high = min(stop, end)
            cuts[name] = _Cut(slice(low - begin, high - begin), slice(low - start, high - start))
        return cuts

    def _parts(self, start: int, stop: int) -> list[_Part]:
        """The part of each tensor that lies in this span. They are kept until a tensor changes."""
        if (kept := self._spans.get((start, stop))) is not None:
            is_same_model = self.names(kept.needed) is kept.names
            if is_same_model and [*map(_Part.stamp, kept.parts)] == kept.stamps:
                return kept.parts
            for low, high in [*self._spans]:
                if low <= stop and start <= high:  # its arrays would keep the former memory
                    self._spans.pop((low, high), None)
        cuts = self._cut(start, stop)
        names = self.names(cuts)
        parts = []
        stamps = []
        for name, (in_tensor, in_span) in cuts.items():
            tensor = self._placed(names, name)
            whole = self._views.of(name, tensor)
            array = None if whole is None else whole[in_tensor]
            parts.append(_Part(name, tensor, in_tensor, in_span, array))
            stamps.append(parts[-1].stamp())
            # After a signal, another thread reads while the loop may give the tensor new memory.
            has_moved = self._views.of(name, tensor) is not whole
            if has_moved or tensor is self.roles.stand_ins.get(name):
                stamps[-1] = ()
        self._spans[start, stop] = _Span(names, [*cuts], parts, stamps)
        return parts

    def description(self) -> dict[str, str]:
        """What must be the same in all models that are averaged, as texts by name."""
        shapes = {SHAPE + name: str([*shape]) for name, (*_, shape) in self.places.items()}
        return shapes | self._carried.description()

    def _carried_tensors(self) -> Mapping[str, torch.Tensor]:
        return self.names([*self.roles.counters, *self.frozen]).tensors

    def frozen_digests(self) -> dict[str, str]:
        """Hashes by name of the frozen parameters that have not changed since the start."""
        return self._carried.frozen_digests(self._carried_tensors())

    def carried(self) -> bytes:
        """The carried state as bytes: the records of dynamic_state.py and carried_state.py."""
        return self.dynamic_state.pack() + self._carried.pack(self._carried_tensors())

    def load_carried(self, data: bytes) -> None:
        """Take what `carried` has returned. Raises ValueError, and has changed nothing then."""
        names = self.names()
        named, numbered = records.split(data)
        decoded = self.dynamic_state.decode(named, names)
        self._carried.unpack(numbered, names.tensors)
        self.dynamic_state.load(named, decoded, names)

    def carried_digests(self) -> dict[str, str]:
        """Digests by name of what may be carried, except for BatchNorm's counters."""
        return self._carried.digests(self._carried_tensors()) | self.dynamic_state.digests()

    def local_state(self) -> LocalState:
        """What `local` keeps out of the vector and of the carried state."""
        return self._local_layers.state()

    def load_local(self, state: LocalState) -> None:
        """Raises ValueError, and has changed nothing then."""
        self._local_layers.load(state.values)

    def read(self, span: tuple[int, int] | None = None, as_bfloat16: bool = False) -> np.ndarray:
        """A read-only float32 copy of the values, or of those from span's start to its stop.

        Reading the end of the vector also captures the dynamic state, for `carried`.

        - as_bfloat16: leave a span that `is_bfloat16` in that type (algorithms/codecs/changes.py)
        """
        start, stop = span or (0, self.size)
        if stop == self.size:
            self.dynamic_state.capture(self.names(self.dynamic_state.shared))
        return self._values(self._parts(start, stop), stop - start, as_bfloat16)

    def _values(self, parts: list[_Part], size: int, as_bfloat16: bool = False) -> np.ndarray:
        span = np.empty(size, BFLOAT16 if as_bfloat16 else np.float32)
        for part in parts:
            self._fetch(part, span[part.in_span])
        span.flags.writeable = False
        return span

    def _fetch(self, part: _Part, values: np.ndarray) -> None:
        if part.array is not None:
            values[:] = part.array
            return
        flat = part.flattened()
        for block, block_values in flat.blocks_with(values):
            self._staging.fetch(block.of(flat.tensor), block_values)

    def _store(self, values: np.ndarray, part: _Part) -> None:
        if part.array is not None:
            part.array[:] = values
            increment_version(part.tensor)
            return
        flat = part.flattened()
        for block, block_values in flat.blocks_with(values):
            self._staging.store(block_values, block.of(flat.tensor))

    def _store_with_copies(self, values: np.ndarray, part: _Part) -> None:
        for block, block_values in part.blocks_with(values):
            with self._copies.loading(part.name, part.tensor, block):
                self._staging.store(block_values, block.of(part.tensor))

    def load(self, vector: np.ndarray, exactly: bool = False, start: int = 0) -> np.ndarray:
        """Set the values from `start` on, as many as `vector` has.

        Returns what `read` of that span would give now: `vector` itself if that is the same.

        - exactly: buffers take changes within BUFFER_RTOL too, as they do in the first call
        """
        parts = self._parts(start, start + len(vector))
        is_as_given = all(part.tensor.dtype == torch.float32 for part in parts)
        ignores_rounding = self._has_loaded and not exactly
        self._has_loaded = True
        self._copies.before_load(exactly)
        for part in parts:
            given = vector[part.in_span]
            if ignores_rounding and part.name in self._averaged_buffers:
                present = np.empty(len(given), np.float32)
                self._fetch(part, present)
                if _is_rounding(present, given):
                    is_as_given = is_as_given and np.array_equal(present, given)
                    continue
            with self._copies.detector.loading(part.name, part.tensor):
                if self._copies.ignores(part.name, part.tensor):
                    self._store(given, part)
                else:
                    self._store_with_copies(given, part)
        return vector if is_as_given else self._values(parts, len(vector))

    def is_bfloat16(self, span: tuple[int, int]) -> bool:
        """Whether a span has only ordinary parameters in bfloat16."""
        start, stop = span
        first = self._order[bisect.bisect_right(self._stops, start)]
        if self._placed(self.names([first]), first).dtype != torch.bfloat16:
            return False
        return stop <= self.size - self.buffers and _are_all(self._parts(*span), torch.bfloat16)

    def rebase(self, base: np.ndarray, offer: np.ndarray, start: int) -> bool:
        """Set the values from `start` on to `(values - base) + offer`, in place and in one pass.

        That needs ordinary parameters, all in float32 or all in bfloat16. For any other span it
        changes nothing and returns False; use `read` and `load` then.
        """
        stop = start + len(base)
        if stop > self.size - self.buffers:
            return False
        parts = self._parts(start, stop)
        if not (_are_all(parts, torch.float32) or _are_all(parts, torch.bfloat16)):
            return False
        self._copies.before_load(is_exact=False)
        for part in parts:
            with self._copies.detector.loading(part.name, part.tensor):
                self._rebase_part(part, base[part.in_span], offer[part.in_span])
        return True

    def _rebase_part(self, part: _Part, base: np.ndarray, offer: np.ndarray) -> None:
        has_copies = not self._copies.ignores(part.name, part.tensor)
        if part.array is not None and not has_copies:
            rebase(part.array, base, offer)
            increment_version(part.tensor)
            return
        cut = part if has_copies else part.flattened()
        pairs = zip(cut.blocks_with(base), cut.blocks_with(offer), strict=True)
        for (block, block_base), (_, block_offer) in pairs:
            with self._copies.loading(part.name, part.tensor, block):
                self._staging.rebase(block.of(cut.tensor), block_base, block_offer)

    def _all_placed(self) -> dict[str, torch.Tensor]:
        names = self.names(self._order)
        return {name: self._placed(names, name) for name in self.places}

    def wants_pause(self) -> bool:
        """Whether loads should wait for a step, which then shows if the loop undoes them."""
        return self._copies.detector.wants_pause

    def needs_pause(self) -> bool:
        """Whether loads should wait for a step even if that delays the average of a waiting loop."""
        return self.wants_pause() and self._copies.detector.is_persistent

    def after_step(self) -> None:
        """Restore loads that the step has undone.

        Call this after each step, before `read` and `load`.
        """
        self._copies.after_step(self._all_placed)
        self._local_layers.after_step()
        self.adjuster.after_step()
        if time.monotonic() >= self._next_look:
            self._next_look = time.monotonic() + NEW_TENSORS_POLL_S
            self._warn_of_additions()

    def close(self) -> None:
        """Remove all hooks from the optimizers. `read`, `load` and `copy_with` still work."""
        self._copies.close()
        self._local_layers.close()
        self.adjuster.close()
        self._warn_of_additions()

    def _warn_of_additions(self) -> None:
        names = self.names()
        known_ids = {id(names.tensors[name]) for name in self._known if name in names.tensors}
        unknown = distinct(names.tensors, but=known_ids)
        # With a trained parameter, the next stage takes them in.
        if not unknown or any(
            name in names.parameters and tensor.requires_grad for name, tensor in unknown.items()
        ):
            return
        saved = names.saved_buffers()
        added = [
            name
            for name, tensor in distinct(unknown, but=names.matching_ids(self._local)).items()
            if name in saved and tensor.is_floating_point()
        ]
        self._known.update(unknown)
        if added:
            LOG.warning(
                "not averaged, since they were added to the model after the Peer was made: %s. "
                "Make the Peer after the model is complete, and list in model.local what shall "
                "stay with this peer",
                listed(added),
            )

    def copy_with(self, vector: np.ndarray) -> nn.Module:
        """A copy of the module with these values. It shares the frozen parameters.

        A DistributedDataParallel that torch cannot copy is left out of it.
        """
        parameters = PlainNames(self.module).parameters
        frozen = [parameters[name] for name in self.frozen if name in parameters]
        copies: dict[int, Any] = {id(parameter): parameter for parameter in frozen}
        with _DetachedCopies():
            for wrapper in filter(_is_bound_to_its_group, self.module.modules()):
                copies[id(wrapper)] = copy.deepcopy(wrapper.module, copies)
            twin = copy.deepcopy(self.module, copies)
        for handle in vars(twin).pop("autograd_grad_sample_hooks", ()):  # those of Opacus
            handle.remove()
        for layer in twin.modules():
            vars(layer).pop("ft_compute_sample_grad", None)
        names = PlainNames(twin)
        for name, cut in self._cut(0, self.size).items():
            part = _Part(name, self._placed(names, name), *cut, array=None)
            self._store(vector[cut.in_span], part)
        return twin


def _are_all(parts: list[_Part], dtype: torch.dtype) -> bool:
    return all(
        part.tensor.dtype == dtype and (part.array is not None or _has_memory(part.tensor))
        for part in parts
    )


def _has_memory(tensor: torch.Tensor) -> bool:
    return is_ordinary(tensor) and tensor.nbytes <= tensor.untyped_storage().nbytes()


def _is_bound_to_its_group(layer: nn.Module) -> bool:
    """Whether a layer is a DDP that torch cannot copy: one without the default process group."""
    if not isinstance(layer, nn.parallel.DistributedDataParallel):
        return False
    return layer.process_group is not distributed.group.WORLD


def _is_rounding(present: np.ndarray, new: np.ndarray) -> bool:
    if len(new) and not math.isclose(new[0], present[0], rel_tol=2 * BUFFER_RTOL):
        return False  # as for most statistics, at a tenth of the cost
    return bool(
        np.isfinite(present).all() and (abs(new - present) <= BUFFER_RTOL * abs(present)).all()
    )


class _DetachedCopies(TorchFunctionMode):
    """Lets `deepcopy` copy the non-leaf tensors that a module keeps, which torch refuses."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func is torch.Tensor.__deepcopy__ and not args[0].is_leaf:
            return args[0].detach().clone()
        return func(*args, **kwargs or {})
