"""A whole run, as conditions see it."""

from dataclasses import dataclass
from typing import Any

from healmpi.config.catalogue import Chosen
from healmpi.config.effects.conditions import ProtocolRun
from healmpi.datasets.formats.arrays import InPython, Npz
from healmpi.datasets.formats.tables import TableFormat, Tables, TablesInMemory


@dataclass(frozen=True)
class Run(ProtocolRun):
    """A resolved configuration: its sections by title, and what they name."""

    chosen: Chosen

    def __getitem__(self, option: str) -> Any:
        """The value of 'section.field'. Data given in Python count as the files that they resemble."""
        if option == "data.dataset" and isinstance(self.chosen.data, InPython):
            return Npz.name
        if option == "data.dataset" and isinstance(self.chosen.data, TablesInMemory | TableFormat):
            return Tables.name
        return super().__getitem__(option)
