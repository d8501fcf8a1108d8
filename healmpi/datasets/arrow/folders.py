"""Finds the tables in a folder: files of owners and parts, their shards, and partitions.

Bonn.parquet, Ulm.parquet               owners
data/train-00000-of-00002.parquet       shards of a part, as on Hugging Face's hub
train/data-00000-of-00001.arrow         as `save_to_disk` writes them
city=Bonn/part-0.parquet                partitions of Hive, whose keys become columns
"""

from __future__ import annotations

import re
import urllib.parse
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from healmpi.datasets.arrow.formats import ENDINGS
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.user_files import in_order
from healmpi.nesting import parse_json
from healmpi.text_tables.dialect import TableError

_STATE, _SPLITS = "state.json", "dataset_dict.json"

_SHARD = re.compile(r"(?:(?:^|/)data)?-\d+-of-\d+(?:-[0-9a-f]+)?$|(?:^|/)part[-.]\d[^/]*$")
"""What distinguishes the shards of one table, at the end of a name."""

_KEY = re.compile(r"([^=]+)=(.*)")

_NO_VALUE = "__HIVE_DEFAULT_PARTITION__"


def is_layout(folder: Path) -> bool:
    """Whether a folder has a saved data set of Hugging Face, or partitions of Hive."""
    if (folder / _SPLITS).is_file() or (
        (folder / _STATE).is_file() and any(folder.glob("*.arrow"))
    ):
        return True
    return any(path.suffix in ENDINGS for path in folder.glob("*=*/**/*"))


def tables_in(folder: Path) -> tuple[list[tuple[str, Path]], list[str]]:
    """The files with tables, each with the name of its table; and the names of other files.

    Shards of one table have the same name. Raises TableError.
    """
    found = [
        path.relative_to(folder)
        for path in {*folder.glob("*"), *folder.glob("*/*"), *folder.glob("*/*/*")}
        | {*folder.glob("*=*/**/*")}
    ]
    found = [
        name
        for name in sorted(found, key=lambda name: in_order(name.as_posix()))
        if not any(part.startswith((".", "_", "~$")) for part in name.parts)
        and (folder / name).is_file()
        and _is_listed(folder / name)
    ]
    bare = {name: re.sub(r"(?i)\.gz$", "", name.as_posix()) for name in found}
    endings = {Path(name).suffix.lower() for name in bare.values()}
    ending = next((one for one in (*ENDINGS, ".json") if one in endings), None)
    if ending is None:
        raise TableError("a folder with Parquet, Arrow or JSON Lines files, or workbooks")
    used = {
        name: text[: -len(ending)] for name, text in bare.items() if text.lower().endswith(ending)
    }
    _check_shards(used.values())
    names = [_table_name(text) for text in used.values()]
    if names != [*used.values()]:
        names = _without_common_folder(names)
    left = [str(name) for name in found if name not in used]
    return [(text, folder / name) for text, name in zip(names, used, strict=True)], left


def with_keys(piece: Piece, name: Path) -> Piece:
    """The table of a file, with a column in front for each key of Hive's partitions in its name."""
    import pyarrow as pa

    table = piece.table
    for found in filter(None, map(_KEY.fullmatch, reversed(name.parts[:-1]))):
        key, value = map(urllib.parse.unquote, found.groups())
        if key not in table.column_names:
            cell = pa.scalar(None if value == _NO_VALUE else value, pa.string())
            table = table.add_column(0, key, pa.repeat(cell, len(table)))
    return piece._replace(table=table)


def _check_shards(names: Iterable[str]) -> None:
    """Raise TableError if names such as train-00001-of-00002 show that a shard is missing."""
    found = filter(None, (re.fullmatch(r"(.*)-\d+-of-(\d+)(?:-[0-9a-f]+)?", one) for one in names))
    for (name, wanted), there in Counter((one[1], int(one[2])) for one in found).items():
        if there != wanted:
            raise TableError(f"{wanted} shards of {Path(name).name}; the folder has {there}")


def _table_name(name: str) -> str:
    """The name of a file's table: without what distinguishes shards and partitions."""
    *folders, _ = name.split("/")
    if any(map(_KEY.fullmatch, folders)):
        return "/".join(one for one in folders if not _KEY.fullmatch(one))
    return _SHARD.sub("", name).removesuffix(".parquet")


def _without_common_folder(names: Sequence[str]) -> list[str]:
    folders = {name.rpartition("/")[0] for name in names}
    return [name.rpartition("/")[2] if len(folders) == 1 else name for name in names]


def _is_listed(path: Path) -> bool:
    """False for the files of a saved data set that have no samples of it, such as its caches."""
    state, splits = _json(path.with_name(_STATE)), _json(path.parent.with_name(_SPLITS))
    if path.name == _SPLITS or path.parent.name not in splits.get("splits", [path.parent.name]):
        return False
    if "_data_files" not in state:
        return True
    try:
        listed = [one["filename"] for one in state["_data_files"]]
        missing = [name for name in listed if not path.with_name(name).is_file()]
    except (KeyError, TypeError, ValueError) as error:
        raise TableError(f"a list of files in {path.with_name(_STATE)}") from error
    if missing:
        raise TableError(f"all files that {path.with_name(_STATE)} lists; {missing[0]} is missing")
    return path.name in listed


def _json(path: Path) -> dict[str, Any]:
    try:
        found = parse_json(path.read_bytes()) if path.is_file() else {}
    except (OSError, ValueError) as error:
        raise TableError(f"a readable, complete file {path} ({error})") from error
    return found if isinstance(found, dict) else {}
