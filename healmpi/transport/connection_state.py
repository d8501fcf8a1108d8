"""The states of a connection. They stand alone, so that protocols need not import ZeroMQ."""

import enum


class State(enum.Enum):
    """What has last happened to the connection to another process."""

    UP = "it is connected"
    LOST = "the connection has ended"
    REFUSED = "it has another key, or is another program"
