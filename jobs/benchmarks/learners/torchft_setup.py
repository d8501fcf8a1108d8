"""torchft's coordinator and manager. The port is fixed, since each team has a network of its own."""

import contextlib
import signal
from collections.abc import Iterator
from typing import Any

import torch

HOST = "127.0.0.1"
LIGHTHOUSE_PORT = 7459


def lighthouse(heartbeat_timeout_ms: int) -> None:
    """Be torchft's coordinator. By default it would wait 5 s for a dead process."""
    from torchft.coordination import LighthouseServer

    _server = LighthouseServer(
        bind=f"{HOST}:{LIGHTHOUSE_PORT}",
        min_replicas=1,
        join_timeout_ms=30_000,  # a wait below one period would split the team
        quorum_tick_ms=10,
        heartbeat_timeout_ms=heartbeat_timeout_ms,
    )
    signal.pause()


@contextlib.contextmanager
def torchft_manager(
    model: torch.nn.Module,
    index: int,
    host: str = HOST,
    lighthouse_host: str = HOST,
    **options: Any,
) -> Iterator:
    """The manager of a replica with one rank. Its store lasts as long as the block."""
    import torchft

    store = torch.distributed.TCPStore(host, 0, is_master=True, wait_for_workers=False)
    yield torchft.Manager(
        load_state_dict=model.load_state_dict,
        state_dict=model.state_dict,
        rank=0,
        world_size=1,
        store_addr=host,
        store_port=store.port,
        lighthouse_addr=f"http://{lighthouse_host}:{LIGHTHOUSE_PORT}",
        replica_id=str(index),
        hostname=host,
        init_sync=False,
        **options,
    )
