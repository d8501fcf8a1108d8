"""Checks before a run whether the results file can be written, and estimates its size.

Nothing is changed here. Even with `--force`, an existing file is replaced only at the end, by
renaming. The parts of an earlier run are deleted in `PartsFolder.prepare`, after all checks.
"""

import contextlib
import os
import shutil
from pathlib import Path

import numpy as np

from healmpi.results.folder import PartsFolder, refusal, refusing
from healmpi.results.schema import CYCLE_COLUMNS, PHASES

RANK_BYTES = 256 * 1024
"""Size of a part without its cycles: texts, indices, nearly empty chunks and reserved space."""

MERGED_BYTES = 768 * 1024
"""The same for the merged file."""

MERGED_SHARE = 0.5
"""Size of the merged file, relative to its parts.

Both exist at the same time for a moment. The measured ratio is 0.25; real data compress less well.
"""


def check_output(
    out: Path, force: bool, bytes_needed: int, leftovers: bool | None = None, other: str = ""
) -> None:
    """Raise UsageError if OUT cannot be written.

    - out: the results file
    - force: an existing file may be replaced
    - bytes_needed: estimated size
    - leftovers: allow parts of an earlier run, to be resumed or deleted; None: same as `force`
    - other: how these parts differ from the run that was to be resumed; '': they do not
    """
    with refusing(out):
        parts = PartsFolder(out)
        _check_place(out, parts)
        parts.refuse_running()
        if not os.access(out.parent, os.W_OK | os.X_OK):
            raise refusal(out, f"there is no permission to write in {out.parent}")
        _check_leftovers(parts, force, force if leftovers is None else leftovers, other)
        free = shutil.disk_usage(out.parent).free
        if bytes_needed > free:
            needed = f"about {size_text(bytes_needed)} are needed in {out.parent}"
            raise refusal(out, f"{needed}, but only {size_text(free)} are free")


def _check_place(out: Path, parts: PartsFolder) -> None:
    for longer in (parts.part(0), parts.temporary):
        # Raises an OSError if the folder is closed, or the name too long with its suffix.
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            longer.stat()
    folder = out.parent
    if not folder.exists():
        raise refusal(out, f"its folder {folder} does not exist")
    if not folder.is_dir():
        raise refusal(out, f"{folder} is not a folder")
    if out.is_dir():
        raise refusal(out, "this is a folder, but a file is needed")
    if out.is_symlink():
        raise refusal(
            out,
            "this is a symbolic link, which the new file would replace; name the file "
            "that it points to",
        )
    if out.exists() and not out.is_file():
        raise refusal(out, "this is not a regular file")


def _check_leftovers(parts: PartsFolder, force: bool, leftovers: bool, other: str) -> None:
    out = parts.out
    if out.exists() and not force:
        raise refusal(out, "the file exists already; --force replaces it")
    if parts.path.exists() and not parts.path.is_dir():
        raise refusal(
            out,
            f"{parts.path} exists and is not a folder; the run needs this name for its parts folder",
        )
    if parts.journals_there() and not force and not parts.has_begun():
        raise refusal(
            out,
            f"{parts.journals} belongs to a results file that was moved or removed; move it "
            "next to that file, since `healmpi replay` needs it, or delete it with --force",
        )
    if not leftovers and parts.leftovers():
        ways = f"`{parts.merge_command}` merges them into a results file, --force deletes them"
        if other:
            raise refusal(out, f"{parts.path} contains the parts of another run ({other}): {ways}")
        raise refusal(
            out,
            f"{parts.path} contains the parts of an earlier run: --resume continues that run, {ways}",
        )


def estimate_bytes(
    *,
    nodes: int,
    cycles: int,
    kinds: int,
    ranks: int,
    model_size: int,
    view_width: int,
    static: bool,
    views_every: int,
    save_models: bool,
    classes: int = 0,
) -> int:
    """Estimate how many bytes a run writes, parts and merged file together.

    - cycles: number of recorded cycles, warm-up included
    - kinds: number of message kinds
    - model_size: floats in a model
    - view_width: largest number of ids in a view
    - static: whether views are written only once
    - views_every: cycles between recorded views; 0: they are not recorded
    - classes: number of classes of the data set
    """
    row = node_bytes(kinds)
    views = cycles // views_every if views_every else 0
    tables = nodes * (cycles * row + (min(1, views) if static else views) * 4 * view_width)
    models = 2 * 4 * nodes * model_size if save_models else 0
    tables += 8 * cycles * classes * ranks
    return int(tables * (1 + MERGED_SHARE)) + models + ranks * RANK_BYTES + MERGED_BYTES


def node_bytes(kinds: int) -> int:
    """Bytes that are recorded per node and cycle, excluding the view."""
    widths = {"phase": len(PHASES), "kind": kinds, "number": 0}
    return sum(
        np.dtype(column.dtype).itemsize * widths.get(column.dims[-1], 1) for column in CYCLE_COLUMNS
    )


def size_text(count: int) -> str:
    value, units = float(count), ["B", "kB", "MB", "GB", "TB"]
    while value >= 1000 and len(units) > 1:
        value, units = value / 1000, units[1:]
    return f"{value:.0f} {units[0]}" if units[0] == "B" else f"{value:.1f} {units[0]}"
