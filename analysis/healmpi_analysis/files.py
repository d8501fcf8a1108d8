"""The folder healmpi/files, loaded under this module's name (shared_code.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from healmpi_analysis.shared_code import replace_by_folder

if TYPE_CHECKING:
    from healmpi.files import atomic as atomic

replace_by_folder(__name__)
