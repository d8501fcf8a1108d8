"""Each kind of member ends in each way, at each moment. Its restart has what docs/restarts.md says.

By default the cases cover each pair of these three. HEALMPI_ALL_ENDINGS=1 runs all combinations.
"""

import contextlib
import itertools
import json
import os
import re
import signal

import pytest
from support import launch
from support.peer import endings
from support.peer.endings import OPTIONS, OTHER_VALUE, STEPS, Case
from support.peer.integrations.sites import LOOPBACK, end
from support.peer.peers import DEADLINE_S, Tally, Team, free_address

from healmpi.peer.status import Inquiry

KINDS = "alone", "private", "ddp", "fsdp", "caller", "listener", "hub"
WITH_HUB = "caller", "listener"
"""These have no folder, and rely on that of a hub."""

SIGNALS = "SIGTERM", "SIGINT", "SIGHUP", "SIGUSR1"
WAYS = (*SIGNALS, "SIGKILL", "exception", "exit", "workers", "forks")
MOMENTS = "step", "validation", "save", "joining"

STARTING_S = 2 * DEADLINE_S
"""The first process of a test worker also waits for the fork server."""

EARLIER = 7
"""The steps in the folder at the start."""


def cases():
    for kind, way, moment in itertools.product(KINDS, WAYS, MOMENTS):
        is_possible = kind != "hub" or way.startswith("SIG")
        is_chosen = moment == MOMENTS[(KINDS.index(kind) + WAYS.index(way)) % len(MOMENTS)]
        if is_possible and (is_chosen or os.environ.get("HEALMPI_ALL_ENDINGS")):
            yield Case(kind, way, moment)


class Scene(Team):
    def __init__(self, folder, case):
        super().__init__(folder, OPTIONS)
        self.folder = folder
        self.case = case
        self.interval_s = 0.5 if case.moment == "save" else 1000
        self.hub_address = free_address()

    def start(self, rank, arguments):
        process = launch.start_forked(
            [launch.python(), endings.__file__, json.dumps([self.case, rank, arguments])],
            self.folder,
            FORK_SERVER_IMPORTS="pytest torch._dynamo torch.distributed.fsdp",
            **LOOPBACK,
        )
        self.callback(end, process)
        return process

    def start_hub(self, *more):
        saving = "--checkpoint", "state", "--checkpoint-every", str(self.interval_s)
        hub = self.start(None, ["--listen", self.hub_address, *saving, *more])
        self.ask_hub()
        return hub

    def ask_hub(self):
        with contextlib.closing(Inquiry(self.hub_address, self.key)) as inquiry:
            return inquiry.ask(STARTING_S)

    def end_peer(self):
        """Returns the steps that it has finished, and what it has said."""
        case = self.case
        arguments = {"listen": None if case.kind == "caller" else free_address()}
        hub = None
        if case.kind in WITH_HUB:
            hub = self.start_hub()
            arguments["join"] = self.hub_address
        else:
            arguments |= {"checkpoint": "state", "checkpoint_every": self.interval_s}
        if case.moment == "joining":
            arguments["join"] = free_address()
        processes = [self.start(rank, arguments) for rank in range(case.ranks)]
        ends = [launch.finish(process, STARTING_S) for process in processes]
        said = "\n".join(done.err for done in ends)
        assert all(done.code for done in ends), said
        if hub is not None:
            hub.terminate()
            assert launch.finish(hub, DEADLINE_S).code == 0
        if case.moment == "joining":
            return EARLIER, said
        made = int((self.folder / "made").read_text())
        assert made >= EARLIER + STEPS - 1, said
        return made, said

    def end_hub(self):
        """Returns the steps that it has averaged, and what it has said."""
        case = self.case
        averaged = EARLIER
        if case.moment == "joining":
            hub = self.start_hub("--join", free_address())
        else:
            hub = self.start_hub()
            averaged = self.train_with_hub()
        os.kill(int((self.folder / "pid-hub").read_text()), signal.Signals[case.way])
        done = launch.finish(hub, DEADLINE_S)
        assert (done.code == 0) == (case.way in SIGNALS), done.err
        return averaged, done.err

    def train_with_hub(self):
        peer = self.add(1, listen=None, join=self.hub_address)
        counts = self.models[1].counts.data

        def is_time():
            counts.add_(1)
            is_saving = (self.folder / "saving").exists()
            is_far = peer.global_model().counts[0] > EARLIER + STEPS
            return is_far and (is_saving or self.case.moment != "save")

        self.until(is_time, learns=False)
        if self.case.moment == "validation":
            counts.fill_(OTHER_VALUE)
        return round(peer.global_model().counts[0].item())


@pytest.mark.parametrize("case", [*cases()], ids="-".join)
def test_a_restart_has_each_step_or_a_warning_has_counted_it(tmp_path, case):
    with Scene(tmp_path, case) as scene:
        first = Tally(start=float(EARLIER))
        scene.add(0, model=first, progress=EARLIER, checkpoint=tmp_path / "state")
        scene.remove(0)
        made, said = scene.end_hub() if case.kind == "hub" else scene.end_peer()
        progress = scene.add(0, checkpoint=tmp_path / "state").progress
        values = scene.models[0].counts.detach().round()

    lost = sum(map(int, re.findall(r"the last (\d+) steps have reached neither", said)))
    assert not lost or (case.moment == "validation" and case.way not in SIGNALS), said
    kept = EARLIER if case.way == "SIGKILL" else made - lost
    assert values.min() >= kept, said
    assert progress >= kept, said
    if case.way != "SIGKILL":  # a hub hears of steps a little after it has averaged them
        # A step may have changed the model, and not have reached the peer.
        assert values.max() <= progress + 1, said
    if lost:
        assert progress == kept, said
