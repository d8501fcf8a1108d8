"""Which schemas `healmpi hub` accepts: those that name no custom code, and fit into its memory.

The copies that it counts leave room above the measured growth of its peak memory (VmHWM), over five
rounds with `--checkpoint-every 0.5` and two peers on loopback:

    team                    model            copies counted   copies measured
    default options         100 MB, 300 MB   4                3.4, 3.3
    the same, four peers                     4                3.7
    rule.codec = "none"                      4                2.0
    an outer optimizer      100 MB           8                5.3
    private peers           40 MB            8                4.5

Each further peer has changes under way. Frozen parameters count only if a loop changes them.
"""

from typing import Any

from healmpi.config.protocol.catalogue import ALGORITHMS, AVERAGES, RULES, TOPOLOGIES
from healmpi.machine import memory
from healmpi.peer import algorithms, options
from healmpi.peer.declared_options import STREAMED, has_effect
from healmpi.peer.options import Plan
from healmpi.peer.protocol.layout import LARGEST_FRAGMENT
from healmpi.peer.protocol.membership.download import WORD_BYTES
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.settings import UsageError

COPIES = 4
"""Of the trained values: the model, the one being saved, the rounding error, and what is under way."""

COPIES_FOR_MOMENTUM = 4
COPIES_WITHOUT_FRAGMENTS = 4

LEAST_RESERVE_BYTES = 32 * 10**6
MOST_RESERVE_BYTES = 300 * 10**6
COPIES_IN_RESERVE = 4
"""The reserve is for the stacks and heaps of threads, and for small models, which travel at once."""

COPIES_OF_CARRIED = 4
"""The present one, the one that is being saved, and the next as it arrives and as it is kept."""

LEAST_CARRIED_BYTES = 2**20
"""The reserve has room for this, so counters always travel."""


LOOP_SECTIONS = ("privacy", "model")
"""Sections that do not concern a hub."""

BUILT_IN: dict[str, Any] = {
    "run.algorithm": (*ALGORITHMS, STREAMED),
    "rule.name": RULES,
    "rule.factory": (),
    "topology.name": TOPOLOGIES,
    "topology.factory": (),
    **{f"rule.{name}": AVERAGES for name in algorithms.AVERAGES},
}
"""The options that can name code, and the values that do not."""


def plan_for(schema: Schema, most_values: int) -> Plan:
    """What a hub does under this schema. It imports nothing that this names. Raises UsageError."""
    if schema.size > most_values:
        raise UsageError(
            f"the model has {schema.size:,} values that are not frozen, and the hub's --max-values is "
            f"{most_values:,}"
        )
    if schema.layout().longest > LARGEST_FRAGMENT:
        raise UsageError(f"a fragment of the model has more than {LARGEST_FRAGMENT:,} values")
    table = {
        title: section for title, section in schema.options.items() if title not in LOOP_SECTIONS
    }
    for title, section in table.items():
        for name, value in section.items():
            _check_option(title, name, value)
    plan = options.plan_of(table, None)
    options.require_streamed(plan, "with `healmpi hub`")
    return plan


def _check_option(title: str, name: str, value: Any) -> None:
    option = f"{title}.{name}"
    if not has_effect(title, name):
        raise UsageError(option, value, "expected an option of a Peer")
    if option in BUILT_IN and value not in ("", *BUILT_IN[option]):
        raise UsageError(option, value, "expected a built-in one, since a hub runs no other code")


def check_memory(schema: Schema, plan: Plan, loaded: Snapshot | None = None) -> None:
    """Raise UsageError unless the trained values fit. loaded: the hub's own checkpoint.

    A restart may use up the reserve, so that a model that has just fitted is accepted again.
    """
    needed = _working_bytes(schema, plan)
    if loaded is None:
        needed += _reserve_bytes(schema)
    available = _available_bytes(loaded)
    if needed > available:
        raise UsageError(
            f"the model's {schema.size:,} trained values need {needed / 1e6:,.0f} MB of memory, and "
            f"the hub has {available / 1e6:,.0f} MB; give it more, or train fewer values"
        )


def room_for_carried(schema: Schema, plan: Plan, loaded: Snapshot | None) -> float:
    """The most bytes that a hub fetches beside the model (model/carried/carried_state.py)."""
    spare = _available_bytes(loaded) - _working_bytes(schema, plan) - _reserve_bytes(schema)
    return max(LEAST_CARRIED_BYTES, spare / COPIES_OF_CARRIED)


def _working_bytes(schema: Schema, plan: Plan) -> int:
    copies = COPIES
    if plan.has_momentum:
        copies += COPIES_FOR_MOMENTUM
    if schema.fragments == 1:
        copies += COPIES_WITHOUT_FRAGMENTS
    return copies * WORD_BYTES * schema.size


def _reserve_bytes(schema: Schema) -> int:
    wanted = LEAST_RESERVE_BYTES + COPIES_IN_RESERVE * WORD_BYTES * schema.size
    return min(wanted, MOST_RESERVE_BYTES)


def _available_bytes(loaded: Snapshot | None) -> float:
    """The free memory, as it was before the checkpoint was loaded."""
    available = memory.available_bytes()
    if loaded is not None:
        available += sum(vector.nbytes for vector in (*loaded.fragments, *loaded.momentum))
        available += len(loaded.carried)
    return available
