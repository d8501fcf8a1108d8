"""Decides, on the first live rank, about dead ranks of `--hosts` that were started again.

Such a rank writes what it was started with into the folder (notes.py), and gets one of three answers:

    refused     it differs from the rank that has died; the run is not disturbed
    waits       why it cannot join yet
    members     the running ranks have saved their state, and these ranks now connect anew
"""

import contextlib
import time
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from healmpi.settings import UsageError
from healmpi.transport.tcp import notes
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.probe import Probe

LOOK_S = 0.5
"""Time between two looks at the folder."""

Facts = Mapping[str, str]
"""What a rank was started with: options and versions, by their names in messages."""


class Returns:
    """Watches the folder for dead ranks.

    - needs_all: whether the command can go on only with all its ranks
    - started_with: the facts of each rank that has taken part
    - back: the dead ranks that can join, as of the last look
    """

    def __init__(self, files: notes.Notes, places: Sequence[Address]):
        self._files, self._places = files, places
        self.started_with: dict[int, Facts] = {}
        self.back: set[int] = set()
        self.needs_all = False
        self._probes: dict[int, Probe] = {}
        self._looked_at = 0.0

    def are_back(self, dead: Collection[int], needs_all: bool) -> bool:
        """Answer the ranks that wait, and return whether some can join now.

        needs_all: whether the run can resume only with all its ranks
        """
        self.needs_all |= needs_all
        if not dead or time.monotonic() < self._looked_at + LOOK_S:
            return False
        self._looked_at = time.monotonic()
        self.back = {rank for rank in dead if self._fits(rank)}
        away = sorted({*dead} - self.back) if self.needs_all else []
        for rank in self.back:
            self.answer(rank, {"waits": away})
        return bool(self.back) and not away

    def _fits(self, rank: int) -> bool:
        """Whether a process waits as this rank, and may join. If it may not, it is told why."""
        try:
            facts = notes.read(self._files.request(rank))
        except UsageError:  # another user's file must not end the run
            return False
        # A process that was killed while it waited has left its file behind.
        probe = self._probes.setdefault(rank, Probe(self._places[rank]))
        if facts is None or not probe.poll().is_open:
            return False
        before = self.started_with.get(rank) or self.started_with[min(self.started_with)]
        differences = [
            f"{name} is {facts.get(name, 'not set')} here, but {before.get(name, 'not set')} there"
            for name in dict.fromkeys([*before, *facts])
            if facts.get(name) != before.get(name)
        ]
        if differences:
            notes.remove(self._files.request(rank))
            self.answer(rank, {"refused": "; ".join(differences[:10])})
        return not differences

    def answer(self, rank: int, note: dict[str, Any]) -> None:
        with contextlib.suppress(OSError):  # without an answer, that rank gives up by itself
            notes.write(self._files.answer(rank), note)

    def close(self) -> None:
        for probe in self._probes.values():
            probe.close()
        self._probes.clear()
