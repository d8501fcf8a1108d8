"""The released name of peer/protocol/marked_teams.py, with this folder on PYTHONPATH."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from support.peer.protocol import marked_teams

sys.modules[__name__] = marked_teams
