"""What the background thread needs of a transport, beyond what the protocol needs."""

from typing import Protocol

from healmpi.peer.protocol.environment import MemberTransport


class BlockingTransport(MemberTransport, Protocol):
    """A transport on which a thread can sleep."""

    def limit_queues(self, values: int) -> None:
        """Fit the limit of each connection's queues to a model with so many values."""

    def wait(self, seconds: float) -> None:
        """Sleep until bytes arrive or `wake` is called, but at most so long."""

    def wake(self) -> None:
        """End the present or the next `wait`. Any thread may call this."""

    def close(self) -> None:
        """Send what is queued, within a deadline, and close all connections."""
