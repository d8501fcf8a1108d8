"""Objects that build on healmpi's data sets have the digests that checkpoints of version 0.2 store."""

import pytest
from support.plugins.cells import run_cell

from healmpi.plugins.digests import digest_of

IMPORTS = """
import dataclasses
from healmpi.datasets import data, lazy_rows
from healmpi.datasets.data import Data, Dataset, dataset, existing_file, split, test_fraction_option
from healmpi.datasets.formats import mnist
from healmpi.datasets.formats.arrays import FileReader, Npz
from healmpi.datasets.formats.tables import Csv, CustomTable
from healmpi.datasets.images.decoding import pixels
from healmpi.datasets.partition import Partition, label_counts
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import Section
"""

RELEASED = {
    "class Own(Data): pass": "49f59d7a36b5656a",
    "class Own(Partition): pass": "2060a8458d14db45",
    "class Own(CustomTable): pass": "6fbad398b2b2c714",
    "class Own(FileReader): pass": "6296b0898da3be53",
    "class Own(mnist.Mnist10k): pass": "018916374cc3ac24",
    "class Own(Csv): pass": "fc6a37d935ec63e1",
    "class Own(Npz): Settings = Npz.Settings": "13179a1dfee90b6f",
    "Own = Dataset, dataset, existing_file, split": "5f6dbd876e7f8ea3",
    "Own = label_counts, pixels, TableError": "08503a009dd62601",
    "Own = data, lazy_rows, mnist": "4127aeb6c63e3c1e",
}
"""Cells without compiled code, each with the start of the digest that commit c02d49d7 gives."""


def digest_after(cell):
    space = {"__name__": "__main__"}
    run_cell(space, IMPORTS + cell)
    return digest_of(space["Own"])[:16]


@pytest.mark.parametrize("cell", RELEASED)
def test_a_digest_is_the_released_one(cell):
    assert digest_after(cell) == RELEASED[cell]


def test_a_class_keeps_its_digest_in_any_module_of_the_data_sets():
    moved = "class Csv: __module__ = 'healmpi.datasets.elsewhere'\n"
    assert digest_after(f"{moved}class Own(Csv): pass") == RELEASED["class Own(Csv): pass"]
