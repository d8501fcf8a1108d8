"""Peers on test hosts that drop all inbound connections, with `healmpi hub` on two others."""

import pytest
from support import launch
from support.peer.transport.firewalled_team import (
    DEADLINE_S,
    INTERVAL_STEPS,
    PORT,
    both_runs,
    loss_alone,
)
from testbed.hosts import Hosts

pytestmark = pytest.mark.hosts

SEED = 0
ALLOWED_LOSS = 0.03

LISTENER = """
import signal, socket
with socket.create_server({address}):
    print(flush=True)
    signal.pause()
"""


def test_a_firewall_drops_calls_to_an_open_port_and_lets_calls_out(tmp_path):
    def start(host, script):
        return launch.start([*hosts.on(host), launch.python(), "-c", script], tmp_path)

    def call(caller, called, timeout_s=DEADLINE_S):
        script = f"import socket; socket.create_connection({addresses[called]}, {timeout_s})"
        return launch.finish(start(caller, script), DEADLINE_S)

    with Hosts(2) as hosts:
        addresses = {host: (hosts.address(host), PORT) for host in hosts.names}
        listeners = [start(host, LISTENER.format(address=addresses[host])) for host in addresses]
        assert all(listener.stdout.readline() for listener in listeners)
        assert call("h2", "h1").code == 0

        hosts.drop_inbound("h1")
        assert call("h1", "h2").code == 0
        assert hosts.dropped_calls("h1") == 0
        assert "TimeoutError" in call("h2", "h1", timeout_s=1).err
        assert hosts.dropped_calls("h1") > 0
    for listener in listeners:
        launch.finish(listener, DEADLINE_S)


def test_a_team_outlives_both_hubs_and_all_members_although_an_empty_peer_returns_first(tmp_path):
    calm, faulty = both_runs(tmp_path, SEED)
    print(calm, faulty, sep="\n")

    assert faulty.known - INTERVAL_STEPS <= faulty.resumed <= faulty.made
    assert faulty.resumed_loss < faulty.earlier_loss
    assert faulty.end.progress == pytest.approx(calm.end.progress, rel=0.01)
    assert faulty.end.losses == pytest.approx(calm.end.losses, abs=ALLOWED_LOSS)
    assert faulty.end.dropped_calls == calm.end.dropped_calls == 0

    # A new model after the death of all would have failed, and so would peers that do not average.
    harmed_loss = max(calm.end.losses) + 3 * ALLOWED_LOSS
    assert calm.short_loss > harmed_loss
    assert loss_alone(SEED) > harmed_loss
