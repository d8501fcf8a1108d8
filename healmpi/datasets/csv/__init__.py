"""Supplies the columns of csv files (blocks.py). healmpi.files.text_tables detects their dialect.

A file can be in UTF-8, UTF-16 or Windows-1252, and compressed with gzip, bzip2, xz or zip. Titles,
comments and a row of units are skipped. The first 200 lines, or the first MiB, decide the separator
and the types.
"""
