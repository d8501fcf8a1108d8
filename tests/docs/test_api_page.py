"""docs/api.md lists the names that users import."""

import re
from importlib import import_module

import healmpi_analysis
from support.docs.documents import DOCUMENTS, ROOT

import healmpi

PAGE = (ROOT / "docs/api.md").read_text(encoding="utf-8")
NAMED = set(re.findall(r"`(healmpi[\w.]+)`", PAGE))


def test_the_page_has_the_public_names_of_both_packages():
    public = {
        f"{package.__name__}.{name}"
        for package in (healmpi, healmpi_analysis)
        for name in package.__all__
    }
    assert public - NAMED == set()


def test_the_page_has_the_names_that_the_manual_and_its_examples_import():
    paths = [*(ROOT / "docs/examples").glob("*.py"), *(ROOT / one for one in DOCUMENTS)]
    imported = {
        f"{module}.{name}"
        for path in paths
        for module, names in re.findall(
            r"^from (healmpi[\w.]*) import ([\w, ]+)$", path.read_text(encoding="utf-8"), re.M
        )
        for name in names.split(", ")
    }
    assert "healmpi.node.Rule" in imported and imported - NAMED == set()


def test_the_page_has_the_base_classes_that_the_manual_names_without_importing_them():
    classes = {name.rpartition(".")[2] for name in NAMED}
    assert {"FileReader", "Heal", "Client", "Hub"} - classes == set()


def test_each_name_is_the_object_of_the_file_that_it_links_to():
    links = re.findall(r"\[`([\w.]+)\.(\w+)`\]\(\.\./(?:analysis/)?([\w/]+)\.py\)", PAGE)
    assert len(links) > 40
    for module, name, path in links:
        home = import_module(path.removesuffix("/__init__").replace("/", "."))
        assert getattr(import_module(module), name) is getattr(home, name)
