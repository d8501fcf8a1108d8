"""A hint installs the packages of an extra, and needs neither a checkout nor healmpi in an index."""

import re
import shlex
import sys
import tomllib
from importlib import metadata

import pytest
from support.launch import ROOT

from healmpi.settings import installing

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """Install the metadata that a wheel of this checkout has."""
    lines = ["Metadata-Version: 2.4", "Name: healmpi", "Version: 1", "Requires-Dist: torch>=2"]
    for extra, packages in EXTRAS.items():
        lines += [f'Requires-Dist: {one}; extra == "{extra}"' for one in packages]
    (tmp_path / "healmpi-1.dist-info").mkdir()
    (tmp_path / "healmpi-1.dist-info" / "METADATA").write_text("\n".join(lines))
    monkeypatch.syspath_prepend(tmp_path)


def command(extra: str) -> list[str]:
    return shlex.split(installing(extra).split("`")[1])


@pytest.mark.usefixtures("installed")
def test_the_command_installs_the_packages_of_an_extra_for_this_python():
    assert command("mpi") == [sys.executable, "-m", "pip", "install", *EXTRAS["mpi"]]
    assert command("anchor")[4:] == [*EXTRAS["ledger"], *EXTRAS["anchor"][1:]]
    assert not [word for extra in EXTRAS for word in command(extra)[4:] if "healmpi" in word]


def test_without_an_installation_the_hint_names_the_extra(monkeypatch):
    def absent(name):
        raise metadata.PackageNotFoundError(name)

    monkeypatch.setattr(metadata, "requires", absent)
    assert "the extra 'ledger'" in installing("ledger") and "pip" not in installing("ledger")


def test_hints_name_only_extras_that_exist_and_none_assumes_a_checkout():
    files = [*(ROOT / "healmpi").rglob("*.py"), *(ROOT / "analysis").glob("*/**/*.py")]
    text = "".join(file.read_text() for file in files)
    assert {"language", "openmpi"} <= {*re.findall(r"installing\(\W(\w+)\W\)", text)} <= {*EXTRAS}
    assert not re.findall(r"pip install (?:-e )?['\"]?(?:\.\[|healmpi).*", text)
