"""Finds the files that a table of Delta Lake consists of. Iceberg and Hudi are refused.

Such tables keep replaced and unfinished files beside the valid ones. Only their log says which
count: the newest checkpoint lists files, and each later commit adds and removes some.
"""

import re
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from healmpi.files.nesting import parse_json
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import error_text

_LOG = "_delta_log"

_DELTA = "Delta Lake"
_MARKS = {_DELTA: _LOG, "Iceberg": "metadata/*.metadata.json*", "Hudi": ".hoodie"}
"""What the folder of each kind of table contains."""

_COMMIT = re.compile(r"(?P<version>\d{20})\.json")
_CHECKPOINT = re.compile(r"(?P<version>\d{20})\.checkpoint(?:\.\d+\.(?P<parts>\d+))?\.parquet")

_NEWEST_READER = 3

_KNOWN_FEATURES = frozenset(
    {
        *("timestampNtz", "typeWidening", "vacuumProtocolCheck", "variantType"),
        *("columnMapping", "deletionVectors", "v2Checkpoint"),  # refused where they are used
    }
)

_READ_FROM_CHECKPOINTS = (
    *("add.path", "add.partitionValues", "add.deletionVector"),
    *("metaData", "protocol", "sidecar"),
)

_EXPORT = "export its rows to a Parquet file"

Action = dict[str, Any]


def has_tables(folder: Path) -> bool:
    """Whether a folder, or one directly in it, is such a table."""
    return any(map(_kind_of, [folder, *folder.glob("[!._]*/")]))


def roots_of(folder: Path) -> list[Path]:
    """The tables in a folder and two levels below it, or the one of which it is a part."""
    above = folder.resolve()
    while "=" in above.name and not _kind_of(above):  # a partition
        above = above.parent
    if above.name == "data" and _kind_of(above.parent):  # as in Iceberg
        above = above.parent
    if _kind_of(above):
        return [above]
    below = [*folder.resolve().glob("[!._]*/"), *folder.resolve().glob("[!._]*/[!._]*/")]
    return sorted(filter(_kind_of, below))


def current_files(root: Path) -> list[Path]:
    """The files of the newest version of a table. Raises TableError."""
    kind = _kind_of(root)
    if kind != _DELTA:
        raise TableError(
            f"plain files or a table of {_DELTA}; {root.name} is a table of {kind}, whose files "
            f"can have deleted rows; {_EXPORT}"
        )
    try:
        files = [_file_of(root, added) for added in _replayed(root)]
    except TableError, MemoryError:
        raise
    except Exception as error:  # a damaged log can have any structure
        raise TableError(f"a readable log in {root / _LOG} ({error_text(error)})") from error
    if not files:
        raise TableError(f"a table with rows; by its log, {root.name} is empty")
    return files


def _kind_of(folder: Path) -> str:
    return next((kind for kind, mark in _MARKS.items() if any(folder.glob(mark))), "")


def _replayed(root: Path) -> list[Action]:
    """The actions `add` that are still in force."""
    added: dict[str, Action] = {}
    protocol: Action = {}
    metadata: Action = {}
    for actions in _versions(root / _LOG):
        # A commit can remove a file and add it again, in any order of its lines.
        for action in actions:
            if action.get("remove"):
                added.pop(urllib.parse.unquote(action["remove"]["path"]), None)
        for action in actions:
            if action.get("add"):
                added[urllib.parse.unquote(action["add"]["path"])] = action["add"]
            if action.get("sidecar"):
                raise _unsupported(root, "checkpoints in sidecar files")
            protocol = action.get("protocol") or protocol
            metadata = action.get("metaData") or metadata
    _check_features(root, protocol, metadata)
    return [*added.values()]


def _versions(log: Path) -> Iterator[list[Action]]:
    """The actions of the newest complete checkpoint, and those of each commit after it."""
    import pyarrow.parquet as pq

    commits: dict[int, Path] = {}
    checkpoints: dict[tuple[int, int], list[Path]] = {}
    for path in log.iterdir():
        if match := _COMMIT.fullmatch(path.name):
            commits[int(match["version"])] = path
        elif match := _CHECKPOINT.fullmatch(path.name):
            parts = int(match["parts"] or 1)
            checkpoints.setdefault((int(match["version"]), parts), []).append(path)
    complete = {
        version: paths for (version, parts), paths in checkpoints.items() if len(paths) == parts
    }
    start = max(complete, default=-1)
    for path in complete.get(start, []):
        with pq.ParquetFile(path) as file:
            yield file.read(_READ_FROM_CHECKPOINTS, use_threads=False).to_pylist()
    for version in range(start + 1, max(commits, default=0) + 1):
        if version not in commits:
            raise TableError(
                f"a complete log in {log}; version {version} is missing, and no classic checkpoint "
                f"replaces it; copy the whole table, or {_EXPORT}"
            )
        lines = commits[version].read_bytes().splitlines()
        yield [parse_json(line) for line in lines if line.strip()]


def _check_features(root: Path, protocol: Action, metadata: Action) -> None:
    if protocol.get("minReaderVersion", 1) > _NEWEST_READER:
        raise _unsupported(root, f"a protocol above version {_NEWEST_READER}")
    if unknown := sorted(set(protocol.get("readerFeatures") or ()) - _KNOWN_FEATURES):
        raise _unsupported(root, f"the feature {unknown[0]}")
    configuration = dict(metadata.get("configuration") or {})
    if configuration.get("delta.columnMapping.mode", "none") != "none":
        raise _unsupported(root, "column mapping")


def _file_of(root: Path, added: Action) -> Path:
    name = Path(urllib.parse.unquote(added["path"]))
    if (added.get("deletionVector") or {}).get("storageType"):
        raise _unsupported(root, "deletion vectors")
    if urllib.parse.urlsplit(added["path"]).scheme or name.is_absolute() or ".." in name.parts:
        raise _unsupported(root, "files outside its folder")
    keys = {urllib.parse.unquote(folder.partition("=")[0]) for folder in name.parent.parts}
    if not keys.issuperset(dict(added.get("partitionValues") or {})):
        raise _unsupported(root, "partitions that its folders do not name")
    if not (root / name).is_file():
        raise TableError(f"all files that {root / _LOG} lists; {name} is missing")
    return root / name


def _unsupported(root: Path, feature: str) -> TableError:
    return TableError(f"a table of {_DELTA} without {feature} in {root.name}; {_EXPORT}")
