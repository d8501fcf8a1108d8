"""Samples from an SQLite database: the rows that a query returns."""

import contextlib
import sqlite3
from dataclasses import dataclass

from healmpi.datasets.arrow.custom import CustomTable
from healmpi.datasets.data import existing_file
from healmpi.settings import Section, option


class Visits(CustomTable):
    """data.label, data.owner, data.split and data.drop name columns of the query."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """The database, and what is read from it."""

        path: str = option("visits.sqlite", "The file.", path=True)
        query: str = option("select * from visits order by id", "Its order must be fixed.")

    def files(self):
        return (existing_file(self.settings, "path"),)

    def table(self):
        with contextlib.closing(sqlite3.connect(*self.files())) as database:
            found = database.execute(self.settings.query)
            names, rows = [column[0] for column in found.description], found.fetchall()
        return {name: [row[at] for row in rows] for at, name in enumerate(names)}
