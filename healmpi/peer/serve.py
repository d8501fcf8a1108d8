"""Runs `healmpi hub`: for each stage it gets a schema from a checkpoint or a peer, and serves.

Unless it follows its team, it goes on in the last stage that has a checkpoint. So a stage without
steps binds it only while it runs.
"""

import contextlib
import functools
import gc
import logging
import time
from collections.abc import Callable

from healmpi.algorithms.codecs.changes import load_kernel
from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.checkpoint.migrations import migrated_for_hub
from healmpi.peer.hub_folders import HubFolders
from healmpi.peer.hub_limits import check_memory, plan_for, room_for_carried
from healmpi.peer.member_thread import NS_IN_TICK, MemberThread, real_environment
from healmpi.peer.options import Plan
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.dedicated_hub import MODEL_TIMEOUT_TICKS, DedicatedHub
from healmpi.peer.protocol.membership.hub_bootstrap import HubBootstrap
from healmpi.peer.protocol.membership.result_fetch import Shelf
from healmpi.peer.protocol.messages import Header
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
    folder: Folder,
    interval: int,
    most_values: int,
    must_stop: Callable[[], bool],
) -> bool:
    """Be a hub until `must_stop`. Returns false if the last save has failed. Raises UsageError.

    - interval: the ticks between two checkpoints
    """
    load_kernel()  # before any peer waits for an answer
    has_saved = True
    leader = None
    with contextlib.closing(HubFolders(folder, interval)) as folders:
        while not must_stop():
            transport = open_transport()
            environment = real_environment(transport)
            hub = None
            try:
                if leader is None:
                    hub = _resumed(environment, folders, most_values)
                hub = hub or _from_peer(
                    environment, transport, folders, most_values, must_stop, leader
                )
            finally:
                if hub is None:
                    transport.close()
            leader = None
            if hub is not None:
                _run(hub, transport, must_stop)
                has_saved = not (hub.environment.writer and hub.environment.writer.error)
                leader = hub.following.leader
                del hub, environment
                gc.collect()  # the next model needs the memory
    return has_saved


def _resumed(
    environment: Environment, folders: HubFolders, most_values: int
) -> DedicatedHub | None:
    """The hub of the last stage that has a checkpoint."""
    if (stage := folders.last_saved()) is None:
        return None
    environment = folders.open(stage, environment)
    return _from_checkpoint(environment, folders.present, most_values, folders)


def _from_checkpoint(
    environment: Environment, folder: Folder | None, most_values: int, shelf: Shelf | None = None
) -> DedicatedHub | None:
    if folder is None or (saved := folder.load()) is None:
        return None
    try:
        plan = _accept(saved.schema, most_values, saved)
    except UsageError as error:
        raise UsageError("--checkpoint", str(folder.path), str(error)) from None
    text = "the hub at %s has a checkpoint of %d steps%s"
    LOG.info(text, environment.transport.address, saved.progress, _in_stage(saved.schema))
    saved = migrated_for_hub(saved, plan)
    return DedicatedHub(plan, _model_of(saved.schema, plan, saved), saved, environment, shelf)


def _from_peer(
    environment: Environment,
    transport: BlockingTransport,
    folders: HubFolders,
    most_values: int,
    must_stop: Callable[[], bool],
    leader: Header | None,
) -> DedicatedHub | None:
    """None: it must stop, or the team that it follows has gone."""
    if leader is None:
        LOG.info("the hub at %s waits for its first peer", transport.address)
    else:
        LOG.info("the peer at %s has gone on to another stage, and the hub follows", leader.sender)
    accept = functools.partial(_accept, most_values=most_values)
    bootstrap = HubBootstrap(environment, accept, leader)
    begun_ns = time.monotonic_ns()
    while not must_stop():
        now = (time.monotonic_ns() - begun_ns) // NS_IN_TICK
        if accepted := bootstrap.tick(now):
            schema, plan = accepted
            LOG.info("the team's model has %s values%s", f"{schema.size:,}", _in_stage(schema))
            environment = folders.open(StageId.of(schema.description), environment)
            return DedicatedHub(plan, _model_of(schema, plan), None, environment, folders, leader)
        if leader is not None and now > bootstrap.heard_at + MODEL_TIMEOUT_TICKS:
            break
        transport.wait(STOP_POLL_S)
    return None


def _in_stage(schema: Schema) -> str:
    trial, number = StageId.of(schema.description)
    return (f", in trial {trial}" if trial else "") + (f", in stage {number}" if number else "")


def _accept(schema: Schema, most_values: int, saved: Snapshot | None = None) -> Plan:
    plan = plan_for(schema, most_values)
    check_memory(schema, plan, saved)
    return plan


def _model_of(schema: Schema, plan: Plan, saved: Snapshot | None = None) -> ModelInfo:
    room_bytes = room_for_carried(schema, plan, saved)
    return ModelInfo(schema.layout(), schema, plan.has_momentum, room_bytes=room_bytes)


def _run(hub: DedicatedHub, transport: BlockingTransport, must_stop: Callable[[], bool]) -> None:
    transport.limit_queues(hub.replica.model.layout.size)
    thread = MemberThread(hub, transport)
    thread.start()
    try:
        while not (must_stop() or hub.is_abandoned or hub.following.is_due):
            if hub.shared.has_ended.wait(STOP_POLL_S):
                break
    finally:
        thread.stop()
    if hub.shared.failure is not None:
        raise hub.shared.failure
