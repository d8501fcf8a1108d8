"""Random records of a stage's end, and random pieces of its result. peer_fuzz.py runs them."""

from __future__ import annotations

import contextlib
import dataclasses
import io
import json
import random
import tempfile
from collections import deque
from pathlib import Path
from types import SimpleNamespace

import numpy as np
from support.peer.checkpoint.checkpoint_fuzz import numbered

from healmpi.peer.checkpoint.file_format import write_snapshot
from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.hub_folders import HubFolders
from healmpi.peer.member_thread import real_environment
from healmpi.peer.protocol.description import FIRST_STAGE, StageId
from healmpi.peer.protocol.environment import StoredResult
from healmpi.peer.protocol.membership.download import PIECE_VALUES
from healmpi.peer.protocol.membership.other_stages import (
    OTHER_SENDER_TICKS,
    ResultDownload,
    StagePassed,
    serve_result,
)
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.result_fetch import ResultFetch
from healmpi.peer.protocol.messages import NO_SCHEMA, Envelope, Header, Hello, Piece
from healmpi.peer.stages import generators
from healmpi.peer.stages.end import End
from healmpi.settings import UsageError

ODD_NUMBERS = (0, 1, 2, 5, 99, 2**31, 2**60 - 1)
ODD_VALUES = (
    *ODD_NUMBERS,
    -1,
    2**60,
    10**400,
    0.5,
    np.nan,
    np.inf,
    None,
    True,
    "",
    "00",
    [],
    [[]],
    {},
)
ODD_TEXTS = ("", "x", "[]", "[0, 0]", "[0, 1]", "[1, 0]", f"[0, {'9' * 5000}]", End(1, 1).as_json())

SNAPSHOT = numbered(8, size=6 * PIECE_VALUES)
END = End(progress=8, global_step=4).as_json()


def _altered(tree: object, rng: random.Random) -> object:
    """A copy of plain data with an odd value at any depth, also inside a text that is JSON."""
    if isinstance(tree, str) and tree.startswith("[") and rng.random() < 0.8:
        return json.dumps(_altered(json.loads(tree), rng))
    if not (isinstance(tree, list | dict) and tree) or rng.random() < 0.1:
        return rng.choice(ODD_VALUES)
    copy = tree.copy()
    place = rng.choice([*copy] if isinstance(copy, dict) else range(len(copy)))
    if rng.random() < 0.1:
        del copy[place]
    else:
        copy[place] = _altered(copy[place], rng)
    return copy


def ends(rng: random.Random, count: int = 1000) -> None:
    """A damaged record is rejected with ValueError, or can be stored again and used."""
    before = generators.states_of()
    whole = json.loads(End(8, 4, 9, 3, True, True, 0.5, [before], {"share": 1}).as_json())
    for _ in range(count):
        fields = _altered(whole, rng)
        if rng.random() < 0.5:
            fields = whole | {"generators": _altered([before], rng)}
        try:
            end = End.from_json(json.dumps(fields))
        except ValueError:
            continue
        assert End.from_json(end.as_json()).as_json() == end.as_json()
        assert end.epsilon is None or float(end.epsilon) >= 0
        for states in end.generators:
            with contextlib.suppress(UsageError):
                generators.restore(states)
                assert 0 <= np.random.get_state()[2] <= 624
    generators.restore(before)


class _Server:
    """A member with a result, whose pieces are lost, repeated or altered for a while."""

    def __init__(self, rng: random.Random):
        self._rng = rng
        file = io.BytesIO()
        write_snapshot(file, SNAPSHOT)
        self.checkpoint = file.getvalue()
        self.environment = real_environment(SimpleNamespace(address="a"))
        self._own = self.environment._replace(results=lambda _: StoredResult(END, self.checkpoint))
        self.contact = Contact(1, "b", seen_at=0, is_live=True)
        self.pieces = deque[Piece]()
        self.faults = rng.randrange(6)

    def hear(self, _: Contact, body: object, header: Header | None = None) -> None:
        envelope = Envelope(header or Header("a", NO_SCHEMA), body)
        serve_result(envelope, self.contact, self._own, self._answer)

    def _answer(self, _: Contact, piece: Piece) -> None:
        rng = self._rng
        if not (self.faults and rng.random() < 0.3):
            self.pieces.append(piece)
            return
        self.faults -= 1
        length = rng.choice((0, 1, len(piece.values), PIECE_VALUES + 1))
        changes = (
            {"index": rng.choice(ODD_NUMBERS)},
            {"carried_bytes": rng.choice((*ODD_NUMBERS, -1, piece.carried_bytes - 1))},
            {"values": np.zeros(length, np.float32)},
            {"origin": rng.choice(ODD_TEXTS)},
            {"end": rng.choice(ODD_TEXTS)},
        )
        odd = dataclasses.replace(piece, **rng.choice(changes))
        self.pieces += rng.choice(([], [piece, piece], [odd], [odd], [odd, piece]))


def results_for_peers(rng: random.Random, count: int = 50) -> None:
    """Once its sender is sound again, a download comes to an end. Its receiver verifies it."""
    for _ in range(count):
        server = _Server(rng)
        is_sound = not server.faults
        download = ResultDownload(SNAPSHOT.schema, server.environment, server.hear)
        try:
            for turn in range(20):
                server.hear(server.contact, Hello(0, (), {}))
                while server.pieces:
                    download.take(
                        server.pieces.popleft(), server.contact, 2 * turn * OTHER_SENDER_TICKS
                    )
        except StagePassed as passed:
            assert not is_sound or (passed.end, passed.checkpoint) == (END, server.checkpoint)
        else:
            raise AssertionError("the download does not end")


def results_for_hubs(rng: random.Random, count: int = 20) -> None:
    """A hub ends with the right result or none, and leaves no other file."""
    for _ in range(count):
        server = _Server(rng)
        is_sound = not server.faults
        with tempfile.TemporaryDirectory() as name, contextlib.closing(Folder(Path(name))) as top:
            folders = HubFolders(top, interval=1)
            environment = folders.open(StageId(0, 1), server.environment)
            fetch = ResultFetch(folders, environment, server.hear)
            for turn in range(20):
                now = 2 * turn * OTHER_SENDER_TICKS
                fetch.review(lambda server=server: [server.contact], now)
                while server.pieces:
                    fetch.take(server.pieces.popleft(), server.contact, now)
            assert not folders.lacking
            kept = environment.results(FIRST_STAGE)
            assert (
                (kept.end, kept.checkpoint[:]) == (END, server.checkpoint) if kept else not is_sound
            )
            folders.close()
            assert not [*top.path.rglob("*.tmp")]
