"""Converts the index of a checkpoint from an earlier format."""

import json
from collections.abc import Callable
from typing import Any

from healmpi.config.identity import Identity


def migrate_index(table: dict[str, Any], identity_in_parts: Callable[[], Identity]) -> None:
    """Give the table of checkpoint.json the fields of an Index, in place."""
    version = table["version"]
    if version == 3:
        # It has only a hash of the configuration, and no digests of data files. The parts have both.
        identity = identity_in_parts()
        table.pop("config_hash", None)
        table |= {"config": json.dumps(identity.config), "sources": dict(identity.sources)}
    if version in (3, 4):
        table.pop("code", None)
        table["computation"] = {3: 1, 4: 2}[version]
