"""What a Peer is compared with: gloo, torchft, a copy of the model, and the encryption alone."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from datetime import timedelta

import torch
import zmq
from learners.torchft_setup import HOST, LIGHTHOUSE_PORT, torchft_manager
from sizes_parts.model import Transformer
from sizes_parts.trial import Figures, Place, Trial

COPIES = 3
MESSAGE_BYTES = 2**18


def _time_rounds(action: Callable[[], object], repeats: int) -> Figures:
    action()  # connects, and touches the memory
    began_at = time.monotonic()
    used_s = time.process_time()
    for _ in range(repeats):
        action()
    return {
        "round_s": (time.monotonic() - began_at) / repeats,
        "round_processor_s": (time.process_time() - used_s) / repeats,
    }


def gloo(trial: Trial, place: Place) -> Figures:
    """Sum one vector in place."""
    vector = torch.zeros(trial.parameters)
    torch.distributed.init_process_group(
        "gloo", f"file://{place.folder}/store", world_size=trial.processes, rank=place.index
    )
    figures = _time_rounds(lambda: torch.distributed.all_reduce(vector), trial.rounds)
    place.meet("measured")
    torch.distributed.destroy_process_group()
    return figures


def torchft(trial: Trial, place: Place) -> Figures:
    """Average the model with LocalSGD, which sends each tensor through gloo.

    The options are the defaults, but the team waits for all, and starts from equal models.
    """
    os.environ.update(TORCHFT_USE_OTEL="false", RUST_LOG="ERROR", no_proxy="*")
    from torchft import ProcessGroupGloo
    from torchft.coordination import LighthouseServer
    from torchft.local_sgd import LocalSGD

    torch.manual_seed(0)
    model = Transformer(trial.parameters)
    if place.index == 0:
        lighthouse = LighthouseServer(f"{HOST}:{LIGHTHOUSE_PORT}", min_replicas=trial.processes)
    place.meet("built")
    group = ProcessGroupGloo(timeout=timedelta(seconds=trial.deadline_s))
    with torchft_manager(model, place.index, pg=group, min_replica_size=trial.processes) as manager:
        model.shift(place.index)
        local = LocalSGD(manager, model, torch.optim.SGD(model.parameters()), sync_every=1)
        figures = _time_rounds(local.sync, trial.rounds)
        assert manager.current_step() == trial.rounds + 1, "torchft has discarded an average"

        place.meet("measured")
        manager.shutdown()
    place.meet("ended")
    if place.index == 0:
        lighthouse.shutdown()
    return figures | {"checksum": model.checksum()}


def copy(trial: Trial, place: Place) -> Figures:
    """Clone one vector into new memory. The fastest clone counts."""
    vector = torch.ones(trial.parameters)
    clones = []  # kept, or the next one could get pages that are already mapped
    times_s = []
    for _ in range(COPIES):
        began_at = time.monotonic()
        clones.append(vector.clone())
        times_s.append(time.monotonic() - began_at)
    return {"copy_s": min(times_s)}


def _processor_s_for_a_byte(is_encrypted: bool, messages: int) -> float:
    """Send messages to this process through ZeroMQ and TCP."""
    with zmq.Context() as context, context.socket(zmq.PULL) as inbox:
        outbox = context.socket(zmq.PUSH)
        if is_encrypted:
            public, secret = zmq.curve_keypair()
            inbox.curve_server = True
            inbox.curve_secretkey = secret
            outbox.curve_serverkey = public
            outbox.curve_publickey = public
            outbox.curve_secretkey = secret
        port = inbox.bind_to_random_port(f"tcp://{HOST}")
        outbox.connect(f"tcp://{HOST}:{port}")
        message = os.urandom(MESSAGE_BYTES)

        used_s = time.process_time()
        for _ in range(messages):
            outbox.send(message, copy=False)
            inbox.recv(copy=False)
        processor_s = time.process_time() - used_s
        outbox.close()
    return processor_s / (messages * MESSAGE_BYTES)


def curve(trial: Trial, place: Place) -> Figures:
    """Measure the processor time that CURVE adds to sending and receiving the bytes of a round."""
    messages = 1 + round(trial.rounds * trial.least_bytes / MESSAGE_BYTES)
    plain_s = _processor_s_for_a_byte(is_encrypted=False, messages=messages)
    encrypted_s = _processor_s_for_a_byte(is_encrypted=True, messages=messages)
    return {"added_s": (encrypted_s - plain_s) * trial.least_bytes}
