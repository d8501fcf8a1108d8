"""The life of `healmpi hub`: it learns the terms (hub_bootstrap.py), and is a member (dedicated_hub.py) until it is stopped."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from healmpi.peer import options
from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.checkpoint.writer import Keeper
from healmpi.peer.hub_limits import check_memory
from healmpi.peer.protocol.membership.dedicated_hub import HubMember
from healmpi.peer.protocol.membership.hub_bootstrap import Lobby, plan_for
from healmpi.peer.transport.tcp import Post
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

LOOK_S = 0.1
"""Time after which a waiting hub looks whether it must stop."""

NS_IN_TICK = 10**9 // TICKS_IN_S


def serve(
    open_post: Callable[[], Post],
    folder: Folder | None,
    interval: int,
    most_values: int,
    must_stop: Callable[[], bool],
) -> bool:
    """Returns false if the last save has failed. Raises UsageError.

    - interval: the ticks between two checkpoints
    """
    keeper = None
    while not must_stop():
        post = open_post()
        keeper = None if folder is None else Keeper(folder, interval)
        member = None
        try:
            member = _restored(post, folder, keeper, most_values)
            member = member or _taught(post, keeper, most_values, must_stop)
        finally:
            if member is None:
                post.close()
        if member is not None:
            _run(member, must_stop)
    return keeper is None or not keeper.error


def _restored(
    post: Post, folder: Folder | None, keeper: Keeper | None, most_values: int
) -> HubMember | None:
    if folder is None or (saved := folder.load()) is None:
        return None
    try:
        plan = plan_for(saved.terms, most_values)
        check_memory(saved.terms, plan, saved)
    except UsageError as error:
        raise UsageError("--checkpoint", str(folder.path), str(error)) from None
    LOG.info("the hub at %s has a checkpoint of %d steps", post.address, saved.progress)
    description = options.renewed(saved.terms.description, plan) | saved.terms.of_model
    terms = saved.terms._replace(description=description)
    return HubMember(plan, terms, terms.layout(), saved, post, keeper)


def _taught(
    post: Post, keeper: Keeper | None, most_values: int, must_stop: Callable[[], bool]
) -> HubMember | None:
    LOG.info("the hub at %s waits for its first peer", post.address)
    lobby = Lobby(post, most_values)
    begun_ns = time.monotonic_ns()
    while not must_stop():
        now = (time.monotonic_ns() - begun_ns) // NS_IN_TICK
        if accepted := lobby.turn(now):
            terms, plan = accepted
            LOG.info("the team's model has %s values", f"{terms.size:,}")
            return HubMember(plan, terms, terms.layout(), None, post, keeper)
        post.wait(LOOK_S)
    return None


def _run(member: HubMember, must_stop: Callable[[], bool]) -> None:
    member.start()
    try:
        while not (must_stop() or member.is_in_vain or member.desk.has_ended.wait(LOOK_S)):
            pass
    finally:
        member.stop()
    if member.desk.failure is not None:
        raise member.desk.failure
