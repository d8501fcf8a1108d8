"""Runs `healmpi hub`: it gets a schema from its checkpoint or a peer, and serves until it is stopped."""

from __future__ import annotations

import functools
import logging
import time
from collections.abc import Callable

from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.checkpoint.migrations import migrated_for_hub
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.hub_limits import check_memory, plan_for, room_for_carried
from healmpi.peer.member_thread import NS_IN_TICK, MemberThread, real_environment
from healmpi.peer.options import Plan
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.dedicated_hub import DedicatedHub
from healmpi.peer.protocol.membership.hub_bootstrap import HubBootstrap
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.transport.interface import BlockingTransport
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

STOP_POLL_S = 0.1
"""Time after which a waiting hub looks whether it must stop."""


def serve(
    open_transport: Callable[[], BlockingTransport],
    folder: Folder | None,
    interval: int,
    most_values: int,
    must_stop: Callable[[], bool],
) -> bool:
    """Be a hub until `must_stop`. Returns false if the last save has failed. Raises UsageError.

    - interval: the ticks between two checkpoints
    """
    writer = None
    while not must_stop():
        transport = open_transport()
        writer = None if folder is None else CheckpointWriter(folder, interval)
        environment = real_environment(transport, writer)
        hub = None
        try:
            hub = _from_checkpoint(environment, folder, most_values)
            hub = hub or _from_first_peer(environment, transport, most_values, must_stop)
        finally:
            if hub is None:
                transport.close()
        if hub is not None:
            _run(hub, transport, must_stop)
    return writer is None or not writer.error


def _from_checkpoint(
    environment: Environment, folder: Folder | None, most_values: int
) -> DedicatedHub | None:
    if folder is None or (saved := folder.load()) is None:
        return None
    try:
        plan = _accept(saved.schema, most_values, saved)
    except UsageError as error:
        raise UsageError("--checkpoint", str(folder.path), str(error)) from None
    address = environment.transport.address
    LOG.info("the hub at %s has a checkpoint of %d steps", address, saved.progress)
    saved = migrated_for_hub(saved, plan)
    return _new_hub(plan, saved.schema, saved, environment)


def _from_first_peer(
    environment: Environment,
    transport: BlockingTransport,
    most_values: int,
    must_stop: Callable[[], bool],
) -> DedicatedHub | None:
    LOG.info("the hub at %s waits for its first peer", transport.address)
    bootstrap = HubBootstrap(environment, functools.partial(_accept, most_values=most_values))
    begun_ns = time.monotonic_ns()
    while not must_stop():
        now = (time.monotonic_ns() - begun_ns) // NS_IN_TICK
        if accepted := bootstrap.tick(now):
            schema, plan = accepted
            LOG.info("the team's model has %s values", f"{schema.size:,}")
            return _new_hub(plan, schema, None, environment)
        transport.wait(STOP_POLL_S)
    return None


def _accept(schema: Schema, most_values: int, saved: Snapshot | None = None) -> Plan:
    plan = plan_for(schema, most_values)
    check_memory(schema, plan, saved)
    return plan


def _new_hub(
    plan: Plan, schema: Schema, saved: Snapshot | None, environment: Environment
) -> DedicatedHub:
    room_bytes = room_for_carried(schema, plan, saved)
    model = ModelInfo(schema.layout(), schema, plan.has_momentum, room_bytes=room_bytes)
    return DedicatedHub(plan, model, saved, environment)


def _run(hub: DedicatedHub, transport: BlockingTransport, must_stop: Callable[[], bool]) -> None:
    transport.limit_queues(hub.replica.model.layout.size)
    thread = MemberThread(hub, transport)
    thread.start()
    try:
        while not (must_stop() or hub.is_abandoned or hub.shared.has_ended.wait(STOP_POLL_S)):
            pass
    finally:
        thread.stop()
    if hub.shared.failure is not None:
        raise hub.shared.failure
