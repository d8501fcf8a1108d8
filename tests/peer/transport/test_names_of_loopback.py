"""A host name that means loopback gets one warning, wherever a member meets it."""

import contextlib
import socket

import pytest
from support.peer.peers import free_address

from healmpi.peer.protocol.environment import SMALL
from healmpi.peer.transport.tcp import TcpTransport
from healmpi.transport.tcp.key import write_key


@pytest.mark.parametrize("host", ["alpha", "localhost", "ip6-localhost", "127.0.0.1", "127.1"])
@pytest.mark.parametrize("argument", ["listen", "advertise", "join"])
def test_only_a_name_that_hides_loopback_is_told(tmp_path, monkeypatch, caplog, argument, host):
    look_up = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _, port, **how: look_up("127.0.0.1", port, **how)
    )
    write_key(key := tmp_path / "team.key")
    named = free_address().replace("127.0.0.1", host)
    arguments = {"listen": free_address(), "join": None, argument: named}
    with contextlib.closing(TcpTransport(key=key, largest=100, **arguments)) as transport:
        for _ in range(2):
            assert not [*transport.changes()]
        assert len(caplog.messages) == (host == "alpha")
        for text in caplog.messages:
            assert all(part in text for part in (host, argument, "127.0.0.1", "network address"))

        advertised = free_address().replace("127.0.0.1", "beta")
        transport.send(advertised, b"", SMALL)
        transport._names._look_up(transport._names._doubted)
        transport.send(advertised, b"", SMALL)
        transport.forget(advertised)
        assert "beta means the loopback address" in caplog.messages[-1]
