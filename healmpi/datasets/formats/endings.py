"""The endings of files with tables, each group in the order of preference in a folder."""

TEXT = (".csv", ".tsv", ".csv.zip", ".csv.bz2", ".csv.xz", ".arff")
BINARY = (".parquet", ".pq", ".arrow", ".arrows", ".feather", ".ipc")
LINES = (".jsonl", ".ndjson")
WORKBOOKS = (".xlsx", ".xlsm", ".xlsb", ".xls", ".ods")

TYPED = (*BINARY, *LINES, *WORKBOOKS)
"""Formats whose columns have types."""

TYPED_OR_JSON = (*TYPED, ".json")
"""A JSON file can also be one of LEAF."""
