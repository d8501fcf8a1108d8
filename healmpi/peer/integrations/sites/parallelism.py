"""Finds out whether a model is replicated or sharded, and whether all ranks have the same.

Replicas and Shards both have the attributes of a BorrowedModel of the whole model, and its methods
that need no communication, such as `after_step`, `description` and `load_carried`. Their `load` is
a collective call.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from torch import nn

from healmpi.peer.integrations.sites.process_group import Ranks, is_sharded, ranks_of_replicas
from healmpi.peer.integrations.sites.replicas import Replicas
from healmpi.peer.training.accumulation import Accumulation
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.integrations.sites.shards import Shards


def parallel_model_of(
    module: Any,
    local: Sequence[str],
    ranks: Ranks,
    team: Mapping[str, str] | None = None,
    optimizer: Any = None,
) -> Replicas | Shards:
    """Wrap the model, in a collective call. If one rank refuses its model, all raise UsageError."""
    try:
        parallel = _of_this_rank(module, local, ranks, team, optimizer)
    except UsageError as error:
        ranks.exchange({"refusal": str(error)})
        raise
    own = parallel.description() | {
        "the kind of the model": type(parallel).__name__.lower(),
        "the order of the tensors": ", ".join(parallel.places),
        "the optimizer's gradient accumulation": str(Accumulation(optimizer).batches_per_update),
    }
    _check_agreement(ranks.exchange({"description": own}))
    if not isinstance(parallel, Replicas):
        parallel.exchange_layouts()
    return parallel


def _of_this_rank(
    module: Any, local: Sequence[str], ranks: Ranks, team: Mapping[str, str] | None, optimizer: Any
) -> Replicas | Shards:
    if isinstance(module, nn.Module) and is_sharded(module):
        from healmpi.peer.integrations.sites.shards import Shards  # its imports take a second

        return Shards(module, local, ranks, team, optimizer)
    own = BorrowedModel(module, local, team, optimizer)
    of_ddp = ranks_of_replicas(module)
    if of_ddp and of_ddp != set(ranks.numbers):
        why = f"expected the ranks of the model's DistributedDataParallel, {sorted(of_ddp)}"
        raise UsageError("process_group", ranks.numbers, why)
    return Replicas(own, ranks)


def _check_agreement(reports: list[dict[str, Any]]) -> None:
    for rank, report in enumerate(reports):
        if "refusal" in report:
            raise UsageError(f"on rank {rank} of process_group, {report['refusal']}")
    first = reports[0]["description"]
    for rank, report in enumerate(reports):
        other = report["description"]
        shapes_first = sorted(first | other, key=lambda name: not name.startswith("the shape"))
        for name in shapes_first:
            if first.get(name) != other.get(name):
                raise UsageError(
                    f"the ranks of process_group must have the same model, but {name} is "
                    f"{first.get(name, 'missing')} on rank 0 and {other.get(name, 'missing')} "
                    f"on rank {rank}"
                )
