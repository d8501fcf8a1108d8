"""The training loops of the demo: that of a peer, and that of one process alone."""

import logging
import math
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import torch

from healmpi.peer.demo.workload import Samples, Transformer, split_shakespeare
from healmpi.peer.peer import Peer

BATCH_SIZE = 8
STEP_S = 0.05
"""A step sleeps for the rest of this time, as if for a GPU. So five processes fit on two cores.
Otherwise the peers would compete for them, and gain nothing over one process with a larger batch."""

RATE_ALONE = 0.004
RATE_OF_PEERS = 0.008
"""Each is the best for this tiny model. With your own, begin with the rate of one process."""

WARM_UP_SHARE = 0.05
CHECKPOINT_EVERY_S = 1.0
STEPS_PER_REPORT = 20
PATIENCE_S = 120.0
"""The longest wait for another process."""


class Report(NamedTuple):
    """What a process says about its model.

    - at: the time, by `time.monotonic`
    - loss: on held-out text
    - steps: those that the model has had; in a team, those of all peers
    """

    at: float
    loss: float
    steps: int


class Loop:
    """A model with its optimizer, in the process that trains it.

    - share_done: returns how far the demo is, from 0 to 1. All learning rates follow it
    - tell: takes a report
    """

    def __init__(self, seed: int, share_done: Callable[[], float], tell: Callable[[Report], None]):
        self._share_done = share_done
        self._tell = tell
        torch.manual_seed(seed)
        self._model = Transformer()
        self._optimizer = torch.optim.AdamW(self._model.parameters())

    def train_alone(self) -> None:
        step = 0
        self._report(step)
        for step in self._steps(split_shakespeare().training, RATE_ALONE):
            if step % STEPS_PER_REPORT == 0:
                self._report(step)
        self._report(step)

    def train_as_peer(self, part: slice, listen: str, join: list[str], key: Path) -> None:
        """Train on a part of the text. The checkpoints lie beside the key."""
        logging.getLogger("healmpi.peer").addFilter(_is_news)
        peer = Peer(
            self._model,
            optimizer=self._optimizer,
            listen=listen,
            join=join,
            key=key,
            checkpoint=key.with_name("{peer}"),
            checkpoint_every=CHECKPOINT_EVERY_S,
            linger=PATIENCE_S,
        )
        with peer:
            torch.manual_seed(peer.seed)
            self._report(peer.progress)
            for step in self._steps(split_shakespeare().training.at(part), RATE_OF_PEERS):
                peer.step()
                if step % STEPS_PER_REPORT == 0:
                    self._report(peer.progress)
        self._report(peer.progress)

    def _steps(self, samples: Samples, highest_rate: float) -> Iterator[int]:
        """Make steps until the demo ends, and yield the number of each."""
        step = 0
        while self._share_done() < 1:
            ends_at = time.monotonic() + STEP_S
            self._optimizer.param_groups[0]["lr"] = highest_rate * _schedule(self._share_done())
            batch = samples.at(torch.randint(len(samples.inputs), (BATCH_SIZE,)))
            self._optimizer.zero_grad()
            batch.loss(self._model).backward()
            self._optimizer.step()
            step += 1
            yield step
            time.sleep(max(0.0, ends_at - time.monotonic()))

    @torch.no_grad()
    def _report(self, steps: int) -> None:
        # More samples would take longer than a step.
        samples = split_shakespeare().held_out.at(slice(None, None, 5))
        self._tell(Report(time.monotonic(), samples.loss(self._model).item(), steps))


def _is_news(record: logging.LogRecord) -> bool:
    """The checkpoints differ by a few steps. That one replaces the others is part of the demo."""
    expected = ("trained model was replaced", "from the folder of another address")
    return not any(words in record.getMessage() for words in expected)


def _schedule(share_done: float) -> float:
    """The factor of the learning rate: a warm-up, and a cosine."""
    warm_up = min(1.0, share_done / WARM_UP_SHARE)
    return warm_up * (1 + math.cos(math.pi * share_done)) / 2


def prepare() -> None:
    """Load what all loops need, so that a forked process starts at once."""
    torch.set_num_threads(1)  # torch's threads would not survive a fork
    split_shakespeare()
    torch.optim.AdamW(Transformer().parameters())  # the first optimizer imports for seconds
