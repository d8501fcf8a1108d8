"""The ranks of a gloo process group as threads of this process, which start in milliseconds."""

import contextlib
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import ClassVar

import pytest
import torch
from torch import distributed
from torch.testing._internal.distributed.multi_threaded_pg import ThreadLocalWorld

TIMEOUT = timedelta(seconds=60)


def on_ranks(work, count=2):
    """The results of work(rank). Each thread has its own default group, as in torch's tests."""
    # If two threads make MKL's first vector call at once, one may get only four right digits.
    torch.ones(9).sqrt()
    store = distributed.HashStore()
    finished = threading.Barrier(count)

    class World(ThreadLocalWorld):
        pg_group_ranks: ClassVar = {}  # shared, so that a rank's further threads can use its group

    def run(rank):
        distributed.init_process_group(
            "gloo", store=store, rank=rank, world_size=count, timeout=TIMEOUT
        )
        try:
            return work(rank)
        except BaseException:
            finished.abort()
            raise
        finally:
            with contextlib.suppress(threading.BrokenBarrierError):
                finished.wait(TIMEOUT.total_seconds())  # the next line clears the shared table
            distributed.destroy_process_group()

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GLOO_SOCKET_IFNAME", "lo")
        patch.setattr(sys, "excepthook", sys.excepthook)  # torch replaces it for good
        patch.setattr(distributed.distributed_c10d, "_world", World())
        torch._C._distributed_c10d._set_thread_isolation_mode(True)
        try:
            with ThreadPoolExecutor(count) as pool:
                futures = [pool.submit(run, rank) for rank in range(count)]
        finally:
            torch._C._distributed_c10d._set_thread_isolation_mode(False)
    if errors := [future.exception() for future in futures if future.exception()]:
        raise BaseExceptionGroup("ranks have failed", errors)
    return [future.result() for future in futures]
