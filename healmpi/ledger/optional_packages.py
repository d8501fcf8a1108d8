"""Checks that the optional packages of the ledger are installed."""

import importlib
from typing import Any

from healmpi.settings import UsageError, installing

PACKAGES = {"ledger": ("libipld",), "anchor": ("web3",)}
"""The packages of each extra."""


def require(extra: str, name: str, value: Any) -> None:
    """Raise UsageError about an option if the packages of an extra are missing."""
    for package in PACKAGES[extra]:
        try:
            importlib.import_module(package)
        except ImportError:
            allowed = f"this needs the package {package}; {installing(extra)}"
            raise UsageError(name, value, allowed) from None
