"""Finds the git commit of healmpi's source, for `--version` and the provenance of results.

A checkout is read from git's files, because a process under MPI should not fork. Without one, the
commit is in `STAMP`, which `git archive` (.gitattributes) or the build of a wheel (setup.py) fills.
"""

import re
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1]
STAMP = Path("data", "commit.txt")


def commit(package: Path = PACKAGE) -> str:
    """The hexadecimal name of the commit; '' if it is not known.

    - package: the folder `healmpi`
    """
    found = _checked_out(package.parent) or _text(package / STAMP)
    return found if re.fullmatch("[0-9a-f]{40}|[0-9a-f]{64}", found) else ""


def with_commit(version: str) -> str:
    """The version as `--version` shows it: '0.7.0 (commit 0123456789ab)', or the number alone."""
    found = commit()
    return f"{version} (commit {found[:12]})" if found else version


def _checked_out(top: Path) -> str:
    """The commit of the checkout in this folder; '' if it is no checkout of healmpi."""
    # `pip install --target` can put the package into the checkout of another project.
    if 'name = "healmpi"' not in _text(top / "pyproject.toml").splitlines():
        return ""
    place = top / ".git"
    if place.is_file():  # a worktree or submodule has a file with the path of its git folder
        place = top / _text(place).removeprefix("gitdir:").strip()
    head = _text(place / "HEAD")
    if not head.startswith("ref:"):
        return head
    name, shared = head.removeprefix("ref:").strip(), place / _text(place / "commondir")
    packed = (line.split() for line in _text(shared / "packed-refs").splitlines())
    return _text(shared / name) or next((one[0] for one in packed if one[1:] == [name]), "")


def _text(path: Path) -> str:
    """The content of a file; '' if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8").strip()
    except OSError, ValueError:
        return ""
