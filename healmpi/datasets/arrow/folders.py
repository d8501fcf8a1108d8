"""Finds the tables in a folder: files of owners and parts, their shards, and partitions.

Bonn.parquet, Ulm.parquet               owners
data/train-00000-of-00002.parquet       shards of a part, as on Hugging Face's hub
train/data-00000-of-00001.arrow         as `save_to_disk` writes them
city=Bonn/part-0.parquet                partitions of Hive, whose keys become columns
_delta_log/, part-0.parquet             a table of Delta Lake (lakes.py)
"""

from __future__ import annotations

import contextlib
import re
import urllib.parse
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from healmpi.datasets import corrections
from healmpi.datasets.arrow import lakes
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.formats.endings import TYPED, TYPED_OR_JSON
from healmpi.datasets.user_files import in_order
from healmpi.files.nesting import parse_json
from healmpi.files.text_tables.dialect import TableError

_STATE = "state.json"
_SPLITS = "dataset_dict.json"

_SHARD = re.compile(r"(?:(?:^|/)data)?-\d+-of-\d+(?:-[0-9a-f]+)?$|(?:^|/)part[-.]\d[^/]*$")
"""What distinguishes the shards of one table, at the end of a name."""

_COUNTED_SHARD = re.compile(r"(?P<table>.*)-\d+-of-(?P<count>\d+)(?:-[0-9a-f]+)?")

_KEY = re.compile(r"([^=]+)=(.*)")

_NO_VALUE = "__HIVE_DEFAULT_PARTITION__"

Listing = tuple[list[tuple[str, Path]], list[str]]


def is_layout(folder: Path) -> bool:
    """Whether a folder has a saved data set of Hugging Face, partitions of Hive, or a table's log."""
    is_saved_split = (folder / _STATE).is_file() and any(folder.glob("*.arrow"))
    if is_saved_split or (folder / _SPLITS).is_file() or lakes.has_tables(folder):
        return True
    return any(path.suffix in TYPED for path in folder.glob("*=*/**/*"))


def tables_in(folder: Path) -> Listing:
    """The files with tables, each with the name of its table; and the names of other files.

    Shards of one table have the same name. Raises TableError.
    """
    files = _files_in(folder)
    roots = lakes.roots_of(folder)
    if not roots:
        return _tables(folder, files, {})
    by_logs = _by_logs(folder, files, roots)
    with contextlib.suppress(TableError):
        if _tables(folder, files, {}) != by_logs:
            corrections.record(corrections.TABLE_LOG)
    return by_logs


def _files_in(folder: Path) -> list[Path]:
    """The files that may have samples, relative to the folder."""
    paths = {path for pattern in ("*", "*/*", "*/*/*", "*=*/**/*") for path in folder.glob(pattern)}
    return [
        name
        for name in _sorted(path.relative_to(folder) for path in paths)
        if not any(part.startswith((".", "_", "~$")) for part in name.parts)
        and (folder / name).is_file()
        and _is_listed(folder / name)
    ]


def _sorted(names: Iterable[Path]) -> list[Path]:
    return sorted(names, key=lambda name: in_order(name.as_posix()))


def _by_logs(folder: Path, files: Sequence[Path], roots: Sequence[Path]) -> Listing:
    """`tables_in` for a folder that has tables with logs. Their replaced files are not named."""
    top = folder.resolve()
    logged = {}
    for root in roots:
        table = root.relative_to(top).as_posix() if top in root.parents else ""
        for path in lakes.current_files(root):
            if top in path.parents:
                logged[path.relative_to(top)] = _without_keys(table).removesuffix(".parquet")
    others = [
        name
        for name in files
        if name.suffix != ".parquet" or {*roots}.isdisjoint((top / name).parents)
    ]
    return _tables(folder, _sorted({*others, *logged}), logged)


def _tables(folder: Path, files: Sequence[Path], logged: Mapping[Path, str]) -> Listing:
    """`tables_in` for these files. logged: the table of each file that a log lists."""
    bare = {name: re.sub(r"(?i)\.gz$", "", name.as_posix()) for name in files}
    endings = {Path(name).suffix.lower() for name in bare.values()}
    ending = next((ending for ending in TYPED_OR_JSON if ending in endings), None)
    if ending is None:
        raise TableError("a folder with Parquet, Arrow or JSON Lines files, or workbooks")
    stems = {
        name: text[: -len(ending)] for name, text in bare.items() if text.lower().endswith(ending)
    }
    _check_shards(stem for name, stem in stems.items() if name not in logged)
    tables = [logged.get(name, _table_name(stem)) for name, stem in stems.items()]
    if tables != [*stems.values()]:
        tables = _without_common_folder(tables)
    left = [str(name) for name in files if name not in stems]
    return [(table, folder / name) for table, name in zip(tables, stems, strict=True)], left


def with_keys(piece: Piece, name: Path) -> Piece:
    """The table of a file, with a column in front for each key of Hive's partitions in its name."""
    import pyarrow as pa

    table = piece.table
    for partition in filter(None, map(_KEY.fullmatch, reversed(name.parts[:-1]))):
        key, value = map(urllib.parse.unquote, partition.groups())
        if key not in table.column_names:
            cell = pa.scalar(None if value == _NO_VALUE else value, pa.string())
            table = table.add_column(0, key, pa.repeat(cell, len(table)))
    return piece._replace(table=table)


def is_shard(stem: str) -> bool:
    """Whether a file with this name, without its ending, is a shard or partition of a table."""
    return _table_name(stem) != stem


def _check_shards(names: Iterable[str]) -> None:
    """Raise TableError if names such as train-00001-of-00002 show that a shard is missing."""
    shards = filter(None, map(_COUNTED_SHARD.fullmatch, names))
    counts = Counter((shard["table"], int(shard["count"])) for shard in shards)
    for (name, wanted), present in counts.items():
        if present != wanted:
            raise TableError(f"{wanted} shards of {Path(name).name}; the folder has {present}")


def _without_keys(folders: str) -> str:
    return "/".join(folder for folder in folders.split("/") if not _KEY.fullmatch(folder))


def _table_name(name: str) -> str:
    """The name of a file's table: without what distinguishes shards and partitions."""
    folders = name.rpartition("/")[0]
    if _without_keys(folders) != folders:
        return _without_keys(folders)
    return _SHARD.sub("", name).removesuffix(".parquet")


def _without_common_folder(names: Sequence[str]) -> list[str]:
    folders = {name.rpartition("/")[0] for name in names}
    return [name.rpartition("/")[2] if len(folders) == 1 else name for name in names]


def _is_listed(path: Path) -> bool:
    """False for the files of a saved data set that have no samples of it, such as its caches."""
    state = _json(path.with_name(_STATE))
    splits = _json(path.parent.with_name(_SPLITS))
    if path.name == _SPLITS or path.parent.name not in splits.get("splits", [path.parent.name]):
        return False
    if "_data_files" not in state:
        return True
    try:
        listed = [entry["filename"] for entry in state["_data_files"]]
        missing = [name for name in listed if not path.with_name(name).is_file()]
    except (KeyError, TypeError, ValueError) as error:
        raise TableError(f"a list of files in {path.with_name(_STATE)}") from error
    if missing:
        raise TableError(f"all files that {path.with_name(_STATE)} lists; {missing[0]} is missing")
    return path.name in listed


def _json(path: Path) -> dict[str, Any]:
    try:
        content = parse_json(path.read_bytes()) if path.is_file() else {}
    except (OSError, ValueError) as error:
        raise TableError(f"a readable, complete file {path} ({error})") from error
    return content if isinstance(content, dict) else {}
