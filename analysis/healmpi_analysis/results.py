"""The folder healmpi/results, loaded under this module's name (shared_code.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from healmpi_analysis.shared_code import replace_by_folder

if TYPE_CHECKING:
    from healmpi.results import *  # noqa: F403
    from healmpi.results import bench_file as bench_file
    from healmpi.results import caveats as caveats
    from healmpi.results import curves as curves
    from healmpi.results import parts as parts
    from healmpi.results import peer_log as peer_log
    from healmpi.results import reader as reader

replace_by_folder(__name__)
