"""`--version` and results name the commit of healmpi's source, and never that of another project."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from support.launch import ROOT

import healmpi
from healmpi.results.commit import commit

SOURCE = (
    *(".gitattributes", "LICENSE", "README.md", "pyproject.toml", "setup.py"),
    *("healmpi/__init__.py", "healmpi/version.py", "healmpi/data/commit.txt"),
    *("healmpi/results/__init__.py", "healmpi/results/commit.py"),
    *("healmpi/peer/launch/hook/healmpi-launch.pth", "analysis/healmpi_analysis/__init__.py"),
)

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")


def git(folder: Path, *words: str | Path) -> str:
    """Run git without the user's settings, and return what it prints."""
    plain = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *words]
    return subprocess.check_output(command, cwd=folder, env=plain, text=True).strip()


def committed(folder: Path) -> str:
    git(folder, "init", "--quiet", "--initial-branch=main")
    git(folder, "add", ".")
    git(folder, "commit", "--quiet", "--allow-empty", "--message", folder.name)
    return git(folder, "rev-parse", "HEAD")


@pytest.fixture
def source(tmp_path) -> Path:
    """Return a folder with as much of healmpi's source as a build needs."""
    for name in SOURCE:
        (tmp_path / "source" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / "source" / name)
    if not (ROOT / ".git").exists():  # an archive, in which the commit is already filled in
        (tmp_path / "source/healmpi/data/commit.txt").write_text("$Format:%H$\n")
    return tmp_path / "source"


def test_a_checkout_has_the_commit_of_its_head(source):
    assert commit(source / "healmpi") == ""
    head = committed(source)
    assert commit(source / "healmpi") == head
    for words in (["pack-refs", "--all"], ["checkout", "--quiet", "--detach"]):
        git(source, *words)
        assert commit(source / "healmpi") == head, words


def test_a_worktree_has_its_own_commit(source, tmp_path):
    first, tree = committed(source), tmp_path / "tree"
    git(source, "worktree", "add", "--quiet", "-b", "other", tree)
    git(tree, "commit", "--quiet", "--allow-empty", "--message", "later")
    later = git(tree, "rev-parse", "HEAD")
    assert commit(tree / "healmpi") == later != first
    (tree / ".git").write_text("gitdir: ../source/.git/worktrees/tree\n")
    assert commit(tree / "healmpi") == later, "the path is relative, as in a submodule"


def test_the_commit_of_a_surrounding_project_is_not_taken(source, tmp_path):
    shutil.copytree(source / "healmpi", tmp_path / "healmpi")
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "thesis"\n')
    committed(tmp_path)
    assert (commit(source / "healmpi"), commit(tmp_path / "healmpi")) == ("", "")


def test_an_archive_has_its_commit_even_inside_another_project(source, tmp_path):
    head, other = committed(source), tmp_path / "other"
    git(source, "archive", "--output", tmp_path / "a.zip", "HEAD", "healmpi")
    with zipfile.ZipFile(tmp_path / "a.zip") as archive:
        archive.extractall(other)
    assert committed(other) != head and commit(other / "healmpi") == head


def build(kind: str, source: Path, out: Path) -> None:
    program = f"import setuptools.build_meta as build; build.build_{kind}({str(out)!r})"
    subprocess.run([sys.executable, "-c", program], cwd=source, check=True)


@pytest.mark.parametrize("origin", ["checkout", "sdist"])
def test_a_wheel_has_the_commit_from_which_it_was_built(source, tmp_path, origin):
    head = committed(source)
    folder = source
    if origin == "sdist":
        build("sdist", source, tmp_path)
        (packed,) = tmp_path.glob("healmpi-*.tar.gz")
        subprocess.run(["tar", "xf", packed], cwd=tmp_path, check=True)
        folder = tmp_path / packed.name.removesuffix(".tar.gz")
    build("wheel", folder, tmp_path)
    (wheel,) = tmp_path.glob("healmpi-*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path / "site")
    assert commit(tmp_path / "site" / "healmpi") == head
    assert git(source, "diff") == "", "the source is left as it was"


@pytest.mark.parametrize(
    ("module", "name"), [("healmpi", "healmpi"), ("healmpi_analysis", "healmpi-report")]
)
def test_both_commands_show_the_version_and_the_commit(module, name, tmp_path):
    if not (ROOT / ".git").exists():
        pytest.skip("this is no checkout")
    command = [sys.executable, "-m", module, "--version"]
    head = git(ROOT, "-c", f"safe.directory={ROOT}", "rev-parse", "HEAD")
    said = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert said == f"{name} {healmpi.__version__} (commit {head[:12]})\n"
