"""A user's script for mpirun. The argument is the scene. Rank 0 prints what all ranks have found."""

import json
import logging.handlers
import signal
import sys
import threading
import time
import tracemalloc
import zlib
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

import mpi4py
import numpy as np
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, QUICK, Tally

import healmpi
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.peer.protocol.environment import LARGE
from healmpi.peer.transport import mpi
from healmpi.peer.transport.mpi import MpiTransport

scene = sys.argv[1]
if scene == "funneled":
    mpi4py.rc.thread_level = "funneled"

from mpi4py import MPI  # noqa: E402

from healmpi.peer.transport import mailbox  # noqa: E402

world = MPI.COMM_WORLD
rank, last = world.rank, world.size - 1
mailbox.PIECE_BYTES = 50_000


def learn(peer, model, until):
    deadline = time.monotonic() + DEADLINE_S
    while not until():
        assert time.monotonic() < deadline
        model.counts.data[rank] += 1
        peer.step()
        time.sleep(0.01)


def is_common(peer, entry, least):
    """Whether the hubs have accepted these steps."""
    return peer.round > 4 and peer.global_model().counts[entry] > least


def together():
    """The last rank learns only after the others have finished. The script uses MPI all the time."""
    model, anything = Tally(100_000, start=float(-rank)), world.irecv()
    with healmpi.Peer(model, options=QUICK, progress=0) as peer:
        start = model.counts[-1].item()
        loader = torch.utils.data.DataLoader(
            range(4), num_workers=2, multiprocessing_context="fork"
        )
        assert sum(loader) == 6
        if rank == last:
            for root in range(last):
                assert world.bcast(None, root=root) == "finished"
        learn(peer, model, lambda: is_common(peer, rank, 20))
        for root in range(last if rank < last else 0):
            world.bcast("finished", root=root)
    assert torch.equal(peer.global_model().counts, model.counts)
    assert not anything.Test()
    world.send("mine", rank)
    assert anything.wait() == "mine"
    healmpi.Peer(Tally(), options=QUICK)  # it is still open in MPI.Finalize()
    return {"start": start} | summary(model)


def diverged():
    """One step of the last rank is huge."""
    model = Tally()
    log = logging.handlers.BufferingHandler(capacity=1000)
    logging.getLogger("healmpi.peer").addHandler(log)
    logging.getLogger("healmpi.peer").propagate = False

    def warnings():
        return [record.getMessage() for record in log.buffer if "left out" in record.msg]

    with healmpi.Peer(model, options=QUICK) as peer:
        learn(peer, model, lambda: is_common(peer, 0, 20) and is_common(peer, last, 20))
        if rank == last:
            model.counts.data += 1e12
        learn(peer, model, warnings)
    return {"warning": warnings()[0]} | summary(model)


def mishaps():
    """Rank 0 raises at once, and the last rank has another model."""
    model = Tally(300 + (rank == last))
    with healmpi.Peer(model, options=QUICK) as peer:
        if rank == 0:
            raise KeyError("mishap")
        learn(peer, model, lambda: (peer.global_model().counts[1:last] > 5).all())
    return summary(model)


def terminated():
    """Each rank makes ten steps and gets SIGTERM. Its handler looks at its checkpoint."""
    model = Tally()
    saved = []
    folder = Path(f"saved-{rank}")
    signal.signal(signal.SIGTERM, lambda *_: saved.append(read_latest(folder, "checkpoint")))
    with healmpi.Peer(
        model, options={"learner.local_steps": 1000}, checkpoint="saved-{peer}"
    ) as peer:
        start = {"progress": peer.progress} | summary(model)
        world.barrier()
        for _ in range(10):
            model.counts.data[rank] += 1
            peer.step()
        signal.raise_signal(signal.SIGTERM)
        (state,) = wait_until(lambda: saved, DEADLINE_S, "the handler")
    end = {"progress": peer.progress} | summary(model)
    return {"start": start, "saved": float(state.fragments[0][rank]), "end": end}


def last_mean(model):
    transport = MpiTransport(world.size, DEADLINE_S)
    transport.result = model
    while not transport.finish():
        transport.wait(0.01)
        transport.receive()
    transport.close()
    return transport.result


def unequal():
    """The last models differ. One has diverged in its second piece, and one has another size."""
    mpi.PIECE_VALUES = 1
    model = np.array([[1, 2], [3, 8], [0, np.nan], [7, 7, 7]][rank], np.float32)
    model.flags.writeable = False
    return last_mean(model).tolist()


def large():
    """Models of a hundred pieces and a bit."""
    mpi.PIECE_VALUES = 20_000
    models = torch.randn(world.size, 2_000_003, generator=torch.Generator().manual_seed(0))
    expected = (sum(models.double()) / world.size).float()
    tracemalloc.start()
    last_mean(models[rank].numpy())
    further_models = tracemalloc.get_traced_memory()[1] / expected.nbytes
    return {"is_mean": torch.equal(models[rank], expected), "further_models": further_models}


def parts():
    """Each rank sends the other a head and a vector of several pieces."""
    transport = MpiTransport(world.size, DEADLINE_S)
    vector = np.arange(30_000, dtype=np.float32)
    vector.flags.writeable = False
    transport.send(str(last - rank), (b"head", vector, b""), LARGE)
    while (message := transport.receive()) is None:  # the test has a deadline
        transport.wait(0.01)
    transport.close()
    return message == b"head" + vector.tobytes()


def absent():
    """Only rank 0 creates a Peer."""
    return rank or healmpi.Peer(Tally(), timeout=0.5)


def funneled():
    healmpi.Peer(Tally())


def summary(model):
    counts = model.counts.detach().numpy()
    return {"counts": counts[: world.size].tolist(), "crc": zlib.crc32(counts)}


try:
    found = globals()[scene]()
except (healmpi.UsageError, KeyError) as error:
    found = str(error)
everything = world.gather(found)
MPI.Finalize()
assert "healmpi.Peer" not in [thread.name for thread in threading.enumerate()]
if rank == 0:
    print(json.dumps(everything))
