"""The released name of peer/protocol/peer_network.py, with this folder on PYTHONPATH."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from support.peer.protocol import peer_network

sys.modules[__name__] = peer_network
