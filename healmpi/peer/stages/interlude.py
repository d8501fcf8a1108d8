"""Serves a launched peer's stored results between two stages, while its script does something else.

A machine that returned then would otherwise find no team, and end the stage with a model of its own.
A daemon thread listens at the peer's address until the process ends, or a stage needs the port. That
stage may be in another process of the script, so a file beside the launcher's report is the signal.
"""

import contextlib
import os
import threading
import time
from pathlib import Path
from typing import Any

from healmpi.peer.arguments import Arguments
from healmpi.peer.checkpoint.revocations import SavedRevocations
from healmpi.peer.keys.keyring import Keyring
from healmpi.peer.launch.settings import Launch
from healmpi.peer.member_thread import NS_IN_TICK, real_environment
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.membership.download import largest_envelope
from healmpi.peer.protocol.membership.other_stages import serve_result
from healmpi.peer.protocol.membership.reception import STAND_IN_TEAM, Reception
from healmpi.peer.stages.end import Result
from healmpi.peer.stages.store import Store
from healmpi.peer.transport.authentication import open_key
from healmpi.peer.transport.tcp import TcpTransport
from healmpi.settings import UsageError

POLL_S = 0.05
"""Time after which the thread looks whether it must give up the port."""


class _Listener(threading.Thread):
    """Listens as long as a file exists. Raises UsageError and OSError."""

    def __init__(self, given: Arguments, place: tuple[Any, Any], store: Store, permit: Path):
        super().__init__(name="healmpi.Peer results", daemon=True)
        self._permit = permit
        listen, advertise = place
        key = open_key(given.key)
        with contextlib.ExitStack() as undo:
            if isinstance(key, Keyring):
                undo.callback(SavedRevocations(key, store.first, "checkpoint").close)
            self._transport = TcpTransport(listen, None, key, largest_envelope(0), advertise)
            undo.callback(self._transport.close)
            self._environment = real_environment(self._transport)
            self._reception = Reception(self._environment)
            undo.callback(self._reception.hang_up)
            permit.touch()
            self._undo = undo.pop_all()

    @property
    def stays(self) -> bool:
        return self.is_alive() and os.path.exists(self._permit)

    def offer(self, store: Store, stage: StageId, result: Result) -> None:
        """Only results before the header's stage are final, as in `Store.result`."""
        snapshot, end, _ = result
        self._environment = self._environment._replace(results=store.served)
        self._reception.header = self._reception.header._replace(
            team=STAND_IN_TEAM,
            progress=end.progress,
            training=snapshot.training.id,
            source=snapshot.training.source,
            trial=stage.trial,
            stage=stage.number if end.has_steps else max(0, stage.number - 1),
        )

    def stop(self) -> None:
        self._permit.unlink(missing_ok=True)
        self.join()  # it waits only for the transport, with a deadline

    def run(self) -> None:
        reception = self._reception
        begun_ns = time.monotonic_ns()
        with self._undo:
            while self.stays:
                now = (time.monotonic_ns() - begun_ns) // NS_IN_TICK
                for envelope, sender in reception.receive(now):
                    serve_result(envelope, sender, self._environment, reception.send)
                reception.review(now)
                self._transport.wait(POLL_S)


_LISTENERS: list[_Listener] = []  # at most one
os.register_at_fork(after_in_child=_LISTENERS.clear)


def serve_results(given: Arguments, store: Store, stage: StageId, result: Result) -> None:
    """Call this when a stage has ended. It does nothing unless the peer is launched and listens."""
    if (launch := given.launch) is None or (place := _place_of(given, launch)) is None:
        return
    if _LISTENERS and _LISTENERS[0].stays:
        _LISTENERS[0].offer(store, stage, result)
        return
    free_port(launch)
    # A stage that needs the port says why it cannot have it.
    with contextlib.suppress(UsageError, OSError):
        listener = _Listener(given, place, store, _permit_of(launch))
        listener.offer(store, stage, result)
        listener.start()
        _LISTENERS.append(listener)


def free_port(launch: Launch) -> None:
    """Call this before a launched peer listens. One of another process is gone after POLL_S."""
    _permit_of(launch).unlink(missing_ok=True)
    stop_serving()


def stop_serving() -> None:
    """End the thread of this process, if it has one."""
    while _LISTENERS:
        _LISTENERS.pop().stop()


def _permit_of(launch: Launch) -> Path:
    return Path(f"{launch.report}.serves")


def _place_of(given: Arguments, launch: Launch) -> tuple[Any, Any] | None:
    """`listen` and `advertise`, unless the peer only dials out."""
    if given.listen is None:
        return None
    is_called = launch.is_first or (given.advertise or given.listen) in launch.remembered()
    return (given.listen, given.advertise) if is_called or not launch.place else None
