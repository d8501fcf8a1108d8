"""The configuration of a run: its sections, how it is resolved, and when two are the same.

It builds on protocol/, the part that a Peer has too.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:  # aliases.py supplies it on first use, so that a Peer does not load it
    from healmpi.config.configuration import Config as Config
