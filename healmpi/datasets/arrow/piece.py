"""The table of one file, and what its metadata say about its columns."""

import contextlib
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, NamedTuple

import pyarrow as pa

from healmpi.files.nesting import parse_json
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import installing

INDEX = "the index of pandas"


class Piece(NamedTuple):
    """The table of one file, owner or part.

    - table: its columns are called '' if they have no names
    - left: what was left out, for the description of the data
    - lines: for a csv file or a sheet, finds the number of each row there
    - separator, decimal: of a csv file; the latter if its first lines show one
    """

    table: pa.Table
    left: Sequence[str] = ()
    lines: Callable[[], Sequence[int]] | None = None
    separator: str = ""
    decimal: str = ""

    def classes(self) -> dict[str, list[str]]:
        """For each ClassLabel column of Hugging Face, the names that its numbers stand for."""
        classes = {}
        match _metadata(self.table, b"huggingface"):
            case {"info": {"features": dict(features)}}:
                for field in self.table.schema:
                    names = _class_names(features.get(field.name))
                    if names and pa.types.is_integer(getattr(field.type, "value_type", field.type)):
                        classes[field.name] = names
        return classes

    def tidied(self, whole: Collection[str | int]) -> Piece:
        """The piece without the unnamed index of pandas, and with a column for each record's field.

        Fields get names such as `size.width`. Images stay records, as do the columns in `whole`.
        """
        names = self.table.column_names
        index = _metadata(self.table, b"pandas").get("index_columns", ())
        named = zip(names, self.table.columns, strict=True)
        kept = [pair for pair in named if not re.fullmatch(r"__index_level_\d+__", pair[0])]
        kept.sort(key=lambda pair: pair[0] not in index)  # pandas stores a named index last
        fields = [field for name, column in kept for field in _fields(name, column, whole)]
        table = pa.Table.from_arrays(
            [column for _, column in fields],
            [name for name, _ in fields],
            metadata=self.table.schema.metadata,
        )
        left = [*self.left, INDEX] if len(kept) < len(names) else self.left
        return self._replace(table=table, left=left)


@contextlib.contextmanager
def from_extra(extra: str) -> Iterator[None]:
    """Context manager for imports: a missing package is a TableError."""
    try:
        yield
    except ImportError as error:
        package = str(error.name).partition(".")[0].replace("_", "-")
        raise TableError(f"the package {package} for these data; {installing(extra)}") from error


def _class_names(feature: Any) -> list[str]:
    match feature:
        case {"_type": "ClassLabel", "names": list(names)}:
            return [*map(str, names)]
        case {"feature": inner} | [inner]:
            return _class_names(inner)
    return []


def _fields(name: str, column: Any, whole: Collection[str | int]) -> Iterator[tuple[str, Any]]:
    fields = [field.name for field in column.type] if pa.types.is_struct(column.type) else []
    if not fields or "bytes" in fields or name in whole:
        yield name, column
        return
    for field, inner in zip(fields, column.flatten(), strict=True):
        yield from _fields(f"{name}.{field}", inner, whole)


def _metadata(table: pa.Table, key: bytes) -> dict[str, Any]:
    with contextlib.suppress(ValueError, TypeError):  # the columns can be read without
        return dict(parse_json((table.schema.metadata or {}).get(key, b"{}")))
    return {}
