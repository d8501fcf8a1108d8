"""The file that says to which command a checkpoint folder belongs: a `Command` as JSON.

It has only digests and the names of options and files, since an argument may be a secret.
"""

import contextlib
import glob
import hashlib
import json
import os
import re
import secrets
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.files import atomic
from healmpi.files.nesting import parse_json
from healmpi.settings import UsageError

NAME = "command.json"
HEAD = {"format": "healmpi-command", "version": 1}

SUFFIXES = (".py", ".sh", ".yaml", ".yml", ".toml")
"""Of the files whose contents are part of a command that names them."""

OPTION = re.compile(r"--[A-Za-z][\w.-]*(?==|$)|-[A-Za-z]")
PYTHON = re.compile(r"python[\d.]*")
SEPARATORS = re.compile(r"[\s=,;'\"]+")

STAGES = ("", "stage-*/", "trial-*/", "trial-*/stage-*/")
"""Their folders, as in stages/store.py."""


class Command(NamedTuple):
    """A command of `healmpi launch`.

    - team: the id of its team's file
    - words: the digest of each option with the words up to the next one, by the option's name
    - files: the digest of each file that it names
    """

    team: str
    words: dict[str, str]
    files: dict[str, str]

    def training(self, key: bytes) -> int:
        """The id of the training that it begins: 48 bits, and not 0."""
        return int(_digest(key + json.dumps(self).encode())[:12], 16) or 1

    def check(self, folder: Path, others: Iterable[Path], anew: str) -> None:
        """Raises UsageError if a peer would go on from the checkpoints of another command.

        - others: the folders from which it begins if its own has no checkpoint
        - anew: tells the user how to begin a new training
        """
        if self._difference_in(folder) == "":
            return
        used = [folder] if _has_checkpoints(folder) else [*filter(_has_checkpoints, others)]
        differences = {path: self._difference_in(path) for path in used}
        found = next((path for path in used if differences[path]), None)
        if found is not None and "" not in differences.values():
            raise UsageError(
                f"{found} has the checkpoints of {differences[found]}. To go on from them, use "
                f"`healmpi launch --resume`. To begin anew, {anew}"
            )

    def _difference_in(self, folder: Path) -> str | None:
        """Empty if the folder is of this command. None if no launcher has claimed it."""
        try:
            stored = _parsed((folder / NAME).read_text(encoding="utf-8"))
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError, ValueError:
            return f"an unknown command: {NAME} is unreadable, damaged, or of a later healmpi"
        if stored.team != self.team and stored.team and self.team:
            return "another team's file"
        # A file that only one of them has found may be an output of the script.
        changed = [name for name, own in self.files.items() if stored.files.get(name, own) != own]
        names = [*(self.words | stored.words)]
        parts = [name for name in names if self.words.get(name) != stored.words.get(name)]
        if not parts and [*self.words] != [*stored.words]:
            parts = ["the order of its options"]
        parts += [f"the contents of {name}" for name in changed]
        return f"another command, which differs in {', '.join(parts)}" if parts else ""

    def claim(self, folder: Path) -> None:
        """Write the file. Raises OSError."""
        if self._difference_in(folder) == "":
            return
        folder.mkdir(parents=True, exist_ok=True)
        with (
            atomic.replacing(folder / NAME, folder / f"{NAME}.{secrets.token_hex(4)}") as draft,
            atomic.synced_file(draft) as file,
        ):
            draft.chmod(0o600)  # a weak password could be guessed from its digest
            file.write(json.dumps(HEAD | self._asdict(), indent=1).encode())


def command_of(words: Sequence[str], team: str, team_file: Path, options: Path | None) -> Command:
    """words: the script and its arguments. options: the file of the launcher's `--options`."""
    first, *arguments = words[1:] if PYTHON.fullmatch(Path(words[0]).name) and words[1:] else words
    groups: dict[str, list[str]] = {}
    name = "its first words"
    for word in os.path.normpath(first), *arguments:
        if option := OPTION.match(word):
            name = option[0]
        groups.setdefault(name, []).append(word)
    digests = {name: _digest(json.dumps(group).encode()) for name, group in groups.items()}
    if options is not None:
        digests["the launcher's --options"] = _digest(options.read_bytes())
    return Command(team, digests, _files_named_by(words, but=team_file))


def _files_named_by(words: Sequence[str], but: Path) -> dict[str, str]:
    """Also those that a shell script among them names."""
    names = [piece for word in words for piece in (word, *SEPARATORS.split(word))]
    files = {}
    for name in filter(lambda name: name.endswith(SUFFIXES), names):
        for path in map(Path, sorted(glob.glob(glob.escape(name).replace("{peer}", "*")))):
            with contextlib.suppress(OSError):  # the script cannot read it either
                if str(path) not in files and path.is_file() and not path.samefile(but):
                    data = path.read_bytes()
                    files[str(path)] = _digest(data)
                    if path.suffix == ".sh":
                        names += SEPARATORS.split(data.decode(errors="replace"))
    return files


def _parsed(text: str) -> Command:
    """Raises ValueError."""
    match parse_json(text):
        case {"team": str(team), "words": dict(words), "files": dict(files), **rest} if (
            rest == HEAD
        ):
            return Command(team, words, files)
    raise ValueError("it does not have the expected fields")


def _has_checkpoints(folder: Path) -> bool:
    return any(any(folder.glob(f"{stage}team-*.npz")) for stage in STAGES)


def has_ended_stage(folder: Path) -> bool:
    return any(any(folder.glob(f"{stage}end.json")) for stage in STAGES)


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]
