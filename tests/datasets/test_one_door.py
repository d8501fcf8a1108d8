"""Readers stay behind the declarations of their formats, and no format is built on another."""

import ast

from packages import ROOT, module_graph, modules
from support.launch import finish, python, start

from healmpi.config.catalogue import DATASETS
from healmpi.datasets.data import Data

READERS = tuple(
    f"healmpi.datasets.{name}"
    for name in (
        "arrays", "arrow", "assembly", "detection", "images", "leaf",
        "sentences.encoding", "sentences.tokenizer", "tables", "texts",
    )
)  # fmt: skip


def test_two_files_outside_the_package_import_a_reader():
    importers = {
        importer for importer, module in module_graph().edges if module.startswith(READERS)
    }
    outside = {name for name in importers if not name.startswith("healmpi.datasets.")}
    assert outside == {"healmpi.config.resolution.readers", "healmpi.finished_runs.model_export"}


def test_a_configuration_that_names_its_format_loads_no_reader(tmp_path):
    (tmp_path / "a.csv").write_text("age,label\n1,a\n2,b\n")
    program = f"""
import sys
from healmpi.config.configuration import Config
Config.load(None, ["data.dataset=csv", "data.file=a.csv"]).resolve()
print([name for name in sys.modules if name.startswith({READERS})])
"""
    assert finish(start([python(), "-c", program], tmp_path), 120).out == "[]\n"


def test_no_format_derives_from_another():
    for kind in DATASETS.values():
        assert not [
            heir for heir in kind.__subclasses__() if heir.__module__.startswith("healmpi.")
        ]
        assert issubclass(kind, Data) and kind.__module__.startswith("healmpi.datasets.formats.")


def test_no_reader_copies_attributes_or_searches_the_text_of_an_error():
    offences = []
    for name, path in modules().items():
        if name.startswith(("healmpi.datasets.", "healmpi.files.text_tables.")):
            for node in ast.walk(ast.parse((ROOT / path).read_text(encoding="utf-8"))):
                copies = isinstance(node, ast.Name) and node.id == "vars"
                if copies or (isinstance(node, ast.Compare) and "str(error" in ast.unparse(node)):
                    offences.append(f"{path}:{node.lineno}")
    assert offences == []
