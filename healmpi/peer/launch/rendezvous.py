"""Where a launched peer finds its team, and whether it listens or only dials out.

Members answer a caller that listens by calling its address. So such an answer shows an open port.
"""

import contextlib
import logging
import time
from collections.abc import Callable

from healmpi.peer.launch.settings import Launch
from healmpi.peer.protocol.environment import SMALL
from healmpi.peer.protocol.membership.alerts import REFUSED_CALLS
from healmpi.peer.protocol.messages import NO_SCHEMA, AddressRequest, Envelope, Header
from healmpi.peer.protocol.model_info import FIRST_HAS_ENDED
from healmpi.peer.protocol.serializer import serialize
from healmpi.peer.transport.tcp import TcpTransport, is_address
from healmpi.settings import UsageError
from healmpi.transport.connection_state import State

LOG = logging.getLogger("healmpi.peer")

TEAM_TIMEOUT_S = 600
"""The default of `--timeout`. The first machine's script may still be loading its data."""

CALL_S = 5.0
"""The time that a connection has to come up."""

REPEAT_S = 1.0
REPLY_POLL_S = 0.05

Opener = Callable[[str | None, list[str], str | None], TcpTransport]
"""Makes a transport from `listen`, `join` and `advertise`."""


def transport_of(launch: Launch, open_transport: Opener, timeout_s: float | None) -> TcpTransport:
    """One that listens, unless the team cannot call it. Raises UsageError."""
    listen, advertise = launch.place["listen"], launch.place["advertise"]
    own = advertise or listen
    remembered = [*filter(is_address, launch.remembered())]
    others = [address for address in remembered if address != own]
    join = [*dict.fromkeys([*launch.place["join"], *others])]
    if launch.is_first or own in remembered:
        return open_transport(listen, join, advertise)

    # One that has been in the team may go on from its checkpoint, and waits for nobody.
    if not remembered:
        with contextlib.closing(open_transport(None, join, None)) as transport:
            _await_team(transport, launch, TEAM_TIMEOUT_S if timeout_s is None else timeout_s)
    if listen is not None:
        with contextlib.ExitStack() as undo:
            transport = undo.enter_context(
                contextlib.closing(open_transport(listen, join, advertise))
            )
            if _call(transport) is State.UP:
                undo.pop_all()
                return transport
        LOG.info("no member has called this machine back at %s, so this peer only dials out", own)
    return open_transport(None, join, None)


def _await_team(transport: TcpTransport, launch: Launch, timeout_s: float) -> None:
    where = " or ".join(launch.place["join"])
    file = launch.place["key"]
    deadline = time.monotonic() + timeout_s
    has_told = False
    while (state := _call(transport)) is not State.UP:
        if state is State.REFUSED:
            raise UsageError(
                f"{where} refuses the key in {file}: another team or program is there. Copy the "
                "file again from the first machine"
            )
        if launch.has_first_ended():
            raise UsageError(FIRST_HAS_ENDED)
        cure = "Check that the first machine trains, and that its firewall lets this one in"
        if transport.unknown:
            cure = f"The host of {transport.unknown[0]} is not known here; correct it in {file}"
        if time.monotonic() >= deadline:
            raise UsageError(f"the team at {where} has not answered within {timeout_s:g} s. {cure}")
        if not has_told:
            has_told = True
            text = "the team at %s does not answer yet; this peer waits up to %g s. %s"
            LOG.warning(text, where, timeout_s, cure)


def _call(transport: TcpTransport) -> State:
    """Call all seeds for CALL_S, and hang up. UP: one has answered. LOST: none has."""
    header = Header(transport.address, NO_SCHEMA)
    deadline = time.monotonic() + CALL_S
    again = 0.0
    refusals = 0
    is_answered = False
    while not is_answered and refusals < REFUSED_CALLS and (now := time.monotonic()) < deadline:
        for address, state in [*transport.changes()]:
            if state is State.REFUSED:
                refusals += 1
                transport.forget(address)
        if now >= again:
            again = now + REPEAT_S
            for seed in transport.seeds:
                transport.send(seed, serialize(Envelope(header, AddressRequest(seed))), SMALL)
        transport.wait(REPLY_POLL_S)
        is_answered = transport.receive() is not None
    for seed in transport.seeds:
        transport.forget(seed)
    if is_answered:
        return State.UP
    return State.REFUSED if refusals >= REFUSED_CALLS else State.LOST
