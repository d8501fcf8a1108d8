"""The life of `healmpi hub`: it learns the terms (hub_bootstrap.py), and is a member (dedicated_hub.py) until it is stopped."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from healmpi.peer import options
from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.hub_limits import check_memory
from healmpi.peer.protocol.membership.dedicated_hub import DedicatedHub
from healmpi.peer.protocol.membership.hub_bootstrap import HubBootstrap, plan_for
from healmpi.peer.transport.tcp import Transport
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

LOOK_S = 0.1
"""Time after which a waiting hub looks whether it must stop."""

NS_IN_TICK = 10**9 // TICKS_IN_S


def serve(
    open_transport: Callable[[], Transport],
    folder: Folder | None,
    interval: int,
    most_values: int,
    must_stop: Callable[[], bool],
) -> bool:
    """Returns false if the last save has failed. Raises UsageError.

    - interval: the ticks between two checkpoints
    """
    writer = None
    while not must_stop():
        transport = open_transport()
        writer = None if folder is None else CheckpointWriter(folder, interval)
        member = None
        try:
            member = _restored(transport, folder, writer, most_values)
            member = member or _taught(transport, writer, most_values, must_stop)
        finally:
            if member is None:
                transport.close()
        if member is not None:
            _run(member, must_stop)
    return writer is None or not writer.error


def _restored(
    transport: Transport, folder: Folder | None, writer: CheckpointWriter | None, most_values: int
) -> DedicatedHub | None:
    if folder is None or (saved := folder.load()) is None:
        return None
    try:
        plan = plan_for(saved.schema, most_values)
        check_memory(saved.schema, plan, saved)
    except UsageError as error:
        raise UsageError("--checkpoint", str(folder.path), str(error)) from None
    LOG.info("the hub at %s has a checkpoint of %d steps", transport.address, saved.progress)
    description = options.renewed(saved.schema.description, plan) | saved.schema.of_model
    schema = saved.schema._replace(description=description)
    return DedicatedHub(plan, schema, schema.layout(), saved, transport, writer)


def _taught(
    transport: Transport,
    writer: CheckpointWriter | None,
    most_values: int,
    must_stop: Callable[[], bool],
) -> DedicatedHub | None:
    LOG.info("the hub at %s waits for its first peer", transport.address)
    bootstrap = HubBootstrap(transport, most_values)
    begun_ns = time.monotonic_ns()
    while not must_stop():
        now = (time.monotonic_ns() - begun_ns) // NS_IN_TICK
        if accepted := bootstrap.turn(now):
            schema, plan = accepted
            LOG.info("the team's model has %s values", f"{schema.size:,}")
            return DedicatedHub(plan, schema, schema.layout(), None, transport, writer)
        transport.wait(LOOK_S)
    return None


def _run(member: DedicatedHub, must_stop: Callable[[], bool]) -> None:
    member.start()
    try:
        while not (must_stop() or member.is_in_vain or member.shared.has_ended.wait(LOOK_S)):
            pass
    finally:
        member.stop()
    if member.shared.failure is not None:
        raise member.shared.failure
