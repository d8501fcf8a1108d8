"""Keeps a dedicated hub's copy of the carried state fresh, by downloading it from a peer.

Counters and the like are not in the rounds, but newcomers and checkpoints need them.
"""

from collections.abc import Mapping, Sequence

from healmpi.peer.protocol.membership import proposals
from healmpi.peer.protocol.membership.download import Download
from healmpi.peer.protocol.membership.endpoint import Send
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.messages import Piece, PieceRequest
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.shared_state import SharedState
from healmpi.transport.clock import TICKS_IN_S

REFRESH_INTERVAL_TICKS = 2 * TICKS_IN_S
TICKS_FOR_BYTE = 10
"""The pause between two downloads, which so take at most 100 kB/s."""

REFRESH_TIMEOUT_TICKS = 60 * TICKS_IN_S
"""After this time without a piece, the download begins anew."""

HOLD_LEAVER_TICKS = 2 * TICKS_IN_S
"""The longest that a peer which leaves is held up for a last download."""


class CarriedRefresh:
    """Writes the latest carried state to `shared.carried`. Times are ticks.

    - frozen_digests: the latest ones of a peer
    - final_texts: the greatest digests and proposals that peers have shown at their end. Those that
      only dial out learn each other's from the hub
    """

    def __init__(
        self, model: ModelInfo, shared: SharedState, send: Send, frozen_digests: Mapping[str, str]
    ):
        self._model = model
        self._shared = shared
        self._send = send
        self.frozen_digests = frozen_digests
        self.final_texts: dict[str, str] = {}
        self._team = 0
        self._download: Download | None = None
        self._next_download = 0
        self._holds_until = -HOLD_LEAVER_TICKS

    def restart(self, team: int, frozen_digests: Mapping[str, str]) -> None:
        """Forget what the peers of the last team have sent."""
        self._team = team
        self.frozen_digests = frozen_digests
        self.final_texts = {}
        self._download = None

    def review(self, peers: Sequence[Contact], now: int) -> None:
        """Begin a download if it is time, or if its source is no longer among these peers."""
        ids = {peer.id for peer in peers}
        has_lost_source = self._download is not None and self._download.sender not in ids
        if has_lost_source or now >= self._next_download:
            self._begin(peers[0], now)

    def lets_go(self, leaver: Contact, now: int) -> bool:
        """Whether a peer may leave. It may be the hub's last, so it is first asked once more."""
        if now >= self._holds_until + HOLD_LEAVER_TICKS:
            self._holds_until = now + HOLD_LEAVER_TICKS
            self._begin(leaver, now)
        return self._download is None or now >= self._holds_until

    def take_final(self, shown: Mapping[str, str]) -> None:
        texts = proposals.greatest([self.final_texts, shown], prefix="")
        if texts != self.final_texts:
            self.final_texts = texts
            self._shared.carried = proposals.for_hub(texts, self._shared.carried)

    def take_piece(self, piece: Piece, sender: Contact, now: int) -> None:
        download = self._download
        if download is None or download.sender != sender.id:
            return
        if piece.index == 0:
            self.frozen_digests = piece.frozen_digests
        self._next_download = now + REFRESH_TIMEOUT_TICKS
        for index in download.take(piece.index, piece.values, piece.carried_bytes):
            self._send(sender, PieceRequest(index))
        if download.is_complete and not download.lacks_room:
            _, carried = download.result()
            self._shared.carried = proposals.for_hub(self.final_texts, carried)
            self._download = None
            may_change = carried or self._model.schema.most_carried
            pause = REFRESH_INTERVAL_TICKS if may_change else REFRESH_TIMEOUT_TICKS
            self._next_download = now + pause + TICKS_FOR_BYTE * download.arrived_bytes

    def _begin(self, source: Contact, now: int) -> None:
        self._next_download = now + REFRESH_TIMEOUT_TICKS
        self._download = Download.of(self._model, self._team, wants_values=False)
        self._send(source, PieceRequest(self._download.ask(source.id)))
