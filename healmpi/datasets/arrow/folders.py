"""Finds the tables in a folder: files of owners and parts, their shards, and partitions.

Bonn.parquet, Ulm.parquet               owners
data/train-00000-of-00002.parquet       shards of a part, as on Hugging Face's hub
train/data-00000-of-00001.arrow         as `save_to_disk` writes them
city=Bonn/part-0.parquet                partitions of Hive, whose keys become columns
_delta_log/, part-0.parquet             a table of Delta Lake (lakes.py)
"""

import functools
import re
import urllib.parse
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from healmpi.datasets.arrow import lakes
from healmpi.datasets.formats.endings import TEXT, TYPED, TYPED_OR_JSON
from healmpi.datasets.user_files import Listing, in_order, stems_of
from healmpi.files.nesting import parse_json
from healmpi.files.text_tables.dialect import TableError

_STATE = "state.json"
_SPLITS = "dataset_dict.json"

_SHARD = re.compile(r"(?:(?:^|/)data)?-\d+-of-\d+(?:-[0-9a-f]+)?$|(?:^|/)part[-.]\d[^/]*$")
"""What distinguishes the shards of one table, at the end of a name."""

_COUNTED_SHARD = re.compile(r"(?P<table>.*)-\d+-of-(?P<count>\d+)(?:-[0-9a-f]+)?")

_KEY = re.compile(r"([^=]+)=(.*)")

_NO_VALUE = "__HIVE_DEFAULT_PARTITION__"


def is_layout(folder: Path) -> bool:
    """Whether a folder has a saved data set of Hugging Face, partitions of Hive, or a table's log."""
    is_saved_split = (folder / _STATE).is_file() and any(folder.glob("*.arrow"))
    if is_saved_split or (folder / _SPLITS).is_file() or lakes.has_tables(folder):
        return True
    return any(path.suffix in TYPED for path in folder.glob("*=*/**/*"))


def tables_in(folder: Path) -> Listing:
    """The files with tables. Shards of one table have the same name. Raises TableError."""
    top = folder.resolve()
    roots = lakes.roots_of(folder)
    logged = {}
    for root in roots:
        table = root.relative_to(top).as_posix() if top in root.parents else ""
        for path in (path for path in lakes.current_files(root) if top in path.parents):
            logged[path.relative_to(top)] = _without_keys(table).removesuffix(".parquet")
    paths = {path for pattern in ("*", "*/*", "*/*/*", "*=*/**/*") for path in top.glob(pattern)}
    with_log = set(roots)
    listed = functools.cache(_listed)
    others = []
    for path in sorted(filter(Path.is_file, paths)):
        name = path.relative_to(top)
        is_hidden = any(part.startswith((".", "_", "~$")) for part in name.parts)
        is_logged = path.suffix == ".parquet" and not with_log.isdisjoint(path.parents)
        if not (is_hidden or is_logged) and path.name in listed(path.parent):
            others.append(name)
    return _tables(folder, [*{*others, *logged}], logged)


def _tables(folder: Path, files: Sequence[Path], logged: Mapping[Path, str]) -> Listing:
    """`tables_in` for these files. logged: the table of each file that a log lists."""
    stems = stems_of(files, TYPED_OR_JSON)
    if not stems:
        raise TableError("a folder with Parquet, Arrow or JSON Lines files, or workbooks")
    _check_shards(stem for name, stem in stems.items() if name not in logged)
    tables = {name: logged.get(name, _table_name(stem)) for name, stem in stems.items()}
    if tables == stems:
        tables = stems_of(files, TYPED_OR_JSON, (*TYPED_OR_JSON, *TEXT))
    elif len({table.rpartition("/")[0] for table in tables.values()}) == 1:
        tables = {name: table.rpartition("/")[2] for name, table in tables.items()}
    left = sorted((str(name) for name in files if name not in tables), key=in_order)
    return Listing([(table, folder / name) for name, table in tables.items()], left)


def keys_of(name: Path) -> dict[str, str | None]:
    """The keys of Hive's partitions in the name of a file, with their values."""
    partitions = filter(None, map(_KEY.fullmatch, name.parts[:-1]))
    pairs = (map(urllib.parse.unquote, partition.groups()) for partition in partitions)
    return {key: None if value == _NO_VALUE else value for key, value in pairs}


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


def _listed(folder: Path) -> set[str]:
    """The names in a folder, without the files of a saved data set that have none of its samples."""
    state = _json(folder / _STATE)
    splits = _json(folder.parent / _SPLITS)
    if folder.name not in splits.get("splits", [folder.name]):
        return set()
    names = {path.name for path in folder.iterdir()} - {_SPLITS}
    if "_data_files" not in state:
        return names
    try:
        listed = {str(entry["filename"]) for entry in state["_data_files"]}
    except (KeyError, TypeError) as error:
        raise TableError(f"a list of files in {folder / _STATE}") from error
    if missing := listed - names:
        raise TableError(f"all files that {folder / _STATE} lists; {min(missing)} is missing")
    return listed


def _json(path: Path) -> dict[str, Any]:
    try:
        content = parse_json(path.read_bytes()) if path.is_file() else {}
    except (OSError, ValueError) as error:
        raise TableError(f"a readable, complete file {path} ({error})") from error
    return content if isinstance(content, dict) else {}
