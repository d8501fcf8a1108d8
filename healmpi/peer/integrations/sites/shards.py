"""A model whose parameters `fully_shard` has cut into a part for each rank.

To the team it looks like the whole model, so peers may cut it in different ways, or not at all.
Buffers are whole on each rank, and those of the first one count.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.distributed.tensor import DTensor, Replicate, Shard, distribute_tensor

from healmpi.peer.integrations.sites.local_view import LocalView
from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.peer.integrations.sites.shard_layout import ShardLayout, Span, Stripe
from healmpi.peer.protocol.records import split
from healmpi.peer.protocol.schema import SHAPE
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried.adapters import replaced_by
from healmpi.peer.training.model.carried.carried_state import CarriedTensors
from healmpi.peer.training.model.local_layers import LocalState, check_shape
from healmpi.peer.training.model.vector.plain_names import PlainNames, distinct
from healmpi.settings import UsageError


class Shards:
    """One rank's access to a sharded model. parallelism.py describes the interface.

    The constructor sends nothing; all ranks then call `exchange_layouts`. Raises UsageError.

    - own: this rank's local shards
    - layouts: by rank, where its shards lie in the whole vector
    """

    def __init__(
        self,
        module: nn.Module,
        local: Sequence[str],
        ranks: Ranks,
        team: Mapping[str, str] | None = None,
        optimizer: Any = None,
    ):
        self.module = module
        self._ranks = ranks
        self._local_view = LocalView(module)
        self.own = BorrowedModel(self._local_view.module, local, team, optimizer)
        self.close = self.own.close
        self.wants_pause = self.own.wants_pause
        self._tensors = PlainNames(module).tensors | self.own.roles.averaged
        self._stripes = {name: self._stripe_of(name) for name in self.own.places}
        self.places: dict[str, tuple[int, int, tuple[int, ...]]] = {}
        self.size = 0
        for name in self.own.places:
            tensor = self._tensors[name]
            self.places[name] = self.size, self.size + tensor.numel(), tuple(tensor.shape)
            self.size += tensor.numel()
        self.buffers = self.own.buffers
        self._is_float32 = all(self._tensors[name].dtype == torch.float32 for name in self.places)
        self.layouts: list[ShardLayout] = []
        self._sort_carried(local)

    def _sort_carried(self, local: Sequence[str]) -> None:
        names = self.own.names()
        local_ids = names.matching_ids(names.check_patterns(local))
        parameters = distinct(names.parameters, but=local_ids)
        frozen = {name: self._tensors[name] for name in parameters if name not in self.places}
        counters = self.own.roles.counters
        sharded = {name: tensor for name, tensor in frozen.items() if isinstance(tensor, DTensor)}
        whole = {name: tensor for name, tensor in frozen.items() if name not in sharded}
        self._frozen_stripes = {name: self._stripe_of(name) for name in sharded}
        self._unused = replaced_by(self.places)
        # Of `sharded`, it takes only the specs.
        self._carried = CarriedTensors(counters | sharded, whole, self._unused)
        self.most_carried = self._carried.most_bytes
        self._first_digests: dict[str, str] = {}
        self._last_digests: dict[str, str] = {}

    def _stripe_of(self, name: str) -> Stripe:
        tensor = self._tensors[name]
        if not isinstance(tensor, DTensor):
            return Stripe.whole(tensor.shape)
        mesh = tensor.device_mesh
        cuts = [
            (axis, placement)
            for axis, placement in enumerate(tensor.placements)
            if not isinstance(placement, Replicate) and mesh.size(axis) > 1
        ]
        if name not in self.own.names().parameters:
            raise self._refusal(f"the buffer {name} is sharded; expected whole buffers")
        if not set(mesh.mesh.flatten().tolist()) <= set(self._ranks.numbers):
            why = f"{name} lies on the ranks {mesh.mesh.tolist()}"
            raise self._refusal(f"{why}; expected a process_group with all of these")
        if not cuts:
            return Stripe.whole(tensor.shape)
        axis, placement = cuts[0]
        if len(cuts) > 1 or type(placement) is not Shard:
            why = f"{name} has the placements {tensor.placements}"
            raise self._refusal(f"{why}; expected one cut, as `fully_shard` alone makes it")
        return Stripe.of_chunk(
            tensor.shape, placement.dim, mesh.get_local_rank(axis), mesh.size(axis)
        )

    def _refusal(self, why: str) -> UsageError:
        return UsageError("model", type(self.module).__name__, why)

    def description(self) -> dict[str, str]:
        shapes = {SHAPE + name: str([*shape]) for name, (*_, shape) in self.places.items()}
        return shapes | self._carried.description()

    # All ranks call these together.

    def exchange_layouts(self) -> None:
        """Learn what the other ranks hold."""
        for stripes in self._ranks.exchange([*self._stripes.values()]):
            self.layouts.append(ShardLayout([Stripe(*numbers) for numbers in stripes]))
        for tensors in self._whole_frozen():
            self._first_digests |= CarriedTensors({}, tensors).frozen_digests(tensors)

    def renew_digests(self) -> None:
        """Let `carried_digests` cover the present values of the sharded frozen parameters."""
        self._local_view.refresh()
        for tensors in self._whole_frozen():
            self._last_digests |= CarriedTensors({}, tensors).digests(tensors)

    def _whole_frozen(self) -> Iterable[dict[str, torch.Tensor]]:
        """The sharded frozen parameters, gathered one at a time."""
        for name in self._frozen_stripes:
            if name in self._unused:
                continue
            yield {name: _gathered(self._tensors[name])}

    def local_state(self) -> LocalState:
        """The first rank's, with whole tensors."""
        self._local_view.refresh()
        state = self.own.local_state()
        tensors = PlainNames(self.module).tensors
        sharded = [name for name in state.values if isinstance(tensors.get(name), DTensor)]
        for name in self._ranks.exchange(sharded)[0]:
            state.values[name] = _gathered(tensors[name])
        return state

    def read(self, span: Span) -> np.ndarray | None:
        """On the first rank, a read-only copy of the values of a span."""
        self._local_view.refresh()
        rank = self._ranks.rank
        own_part = self.own.read(self.layouts[rank].own_span(span))
        senders = self.senders()
        if not self._ranks.is_first:
            if rank in senders:
                self._ranks.send(own_part, receiver=0)
            return None
        start, stop = span
        vector = np.empty(stop - start, np.float32)
        for sender in senders:
            part_start, part_stop = self.layouts[sender].own_span(span)
            part = self._ranks.receive(part_stop - part_start, sender)
            self.layouts[sender].put(part, vector, start)
        self.layouts[0].put(own_part, vector, start)  # last, since its buffers count
        vector.flags.writeable = False
        return vector

    def senders(self) -> list[int]:
        """The ranks that send shards to the first: all but those that replicate an earlier one."""
        stripes = [layout.stripes for layout in self.layouts]
        return [rank for rank in range(1, len(stripes)) if stripes.index(stripes[rank]) == rank]

    def load(self, vector: np.ndarray | None, span: Span, exactly: bool) -> np.ndarray | None:
        """Set the values of a span. Only the first rank has a vector.

        It gets the vector back if `read` would give the same now, and otherwise None.
        """
        start, _ = span
        part_start, part_stop = self.layouts[self._ranks.rank].own_span(span)
        if vector is None:
            part = self._ranks.receive(part_stop - part_start, sender=0)
        else:
            for receiver in range(1, self._ranks.count):
                self._ranks.send(self.layouts[receiver].take(vector, start), receiver)
            part = self.layouts[0].take(vector, start)
        self._local_view.refresh()
        stored = self.own.load(part, exactly, part_start)
        return vector if stored is part and self._is_float32 else None

    # These send nothing.

    def after_step(self) -> None:
        self._local_view.refresh()
        self.own.after_step()

    def _whole_tensors(self) -> dict[str, torch.Tensor]:
        tensors = PlainNames(self._local_view.module).tensors
        return {name: tensors[name] for name in tensors if name not in self._frozen_stripes}

    def frozen_digests(self) -> dict[str, str]:
        return self._first_digests | self._carried.frozen_digests(self._whole_tensors())

    def carried(self) -> bytes:
        """The carried state, without sharded frozen parameters, even if they have changed."""
        return self.own.dynamic_state.pack() + self._carried.pack(self._whole_tensors())

    def carried_digests(self) -> dict[str, str]:
        whole = self._carried.digests(self._whole_tensors())
        return self._last_digests | whole | self.own.dynamic_state.digests()

    def load_local(self, state: LocalState) -> None:
        """Take this rank's shards of whole tensors. Raises ValueError."""
        self._local_view.refresh()
        values = dict(state.values)
        for name, tensor in PlainNames(self.module).tensors.items():
            if name in values and isinstance(tensor, DTensor):
                check_shape(name, values[name], tensor)
                mesh = tensor.device_mesh
                cut = distribute_tensor(values[name], mesh, tensor.placements, src_data_rank=None)
                values[name] = cut.to_local()
        self.own.load_local(state._replace(values=values))

    def load_carried(self, data: bytes) -> None:
        """Load a carried state. Raises ValueError, and has changed nothing then."""
        self._local_view.refresh()
        records = self._carried.records(data)
        named, _ = split(data)
        decoded = self.own.dynamic_state.decode(named, self.own.names())
        self._carried.unpack(data, self._whole_tensors())
        self.own.dynamic_state.load(named, decoded, self.own.names())
        parts = self.own.names().tensors
        for name, stripe in self._frozen_stripes.items():
            if name in records:
                rows = records[name].view(stripe.rows, stripe.columns)
                part = parts[name].detach()
                part.copy_(rows[:, stripe.left : stripe.right].reshape(part.shape))


def _gathered(tensor: torch.Tensor) -> torch.Tensor:
    """The whole of a DTensor, in a collective call."""
    assert isinstance(tensor, DTensor)
    device = tensor.device_mesh.device_type if tensor.is_cpu else tensor.device
    return tensor.detach().to(device).full_tensor()  # type: ignore[attr-defined]
