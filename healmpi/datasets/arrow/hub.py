"""Reads a data set of Hugging Face's hub by its name.

The first process that needs it downloads it into the cache of the package datasets, and records its
files there. All others, and later runs, find that record and contact nobody.
"""

import hashlib
import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from healmpi.datasets.arrow.flower import quiet_datasets
from healmpi.files.atomic import replacing
from healmpi.files.nesting import parse_json
from healmpi.settings import UsageError, error_text

_NAME = re.compile(r"(?!buckets/)\w[\w.-]*/\w[\w.-]*(?<!\.py)")
"""With other names, the package datasets reads local files or other servers."""

ANSWER_S = 10.0
"""How long the hub may take for its first answer."""

Named = Sequence[tuple[str, Path]]
"""Files, each with the name of its split."""


class Download:
    """Finds or fetches the files of the data set that these options of 'huggingface' name."""

    def __init__(self, settings: Any):
        self.settings = settings
        self._trouble = ""

    def refused(self, allowed: str) -> UsageError:
        return self.settings.refusal("name", allowed)

    def require(self, holds: object, allowed: str) -> None:
        if not holds:
            raise self.refused(allowed)

    def files(self) -> Named:
        """The files in the cache. Raises TableError and UsageError."""
        settings = self.settings
        self.require(not Path(settings.name or "/-").is_dir(), "this is a folder; set data.folder")
        self.require(_NAME.fullmatch(settings.name), "expected a name such as 'ylecun/mnist'")
        with quiet_datasets() as datasets:
            asked = datasets.config.HF_ENDPOINT, settings.name, settings.subset, settings.revision
            key = hashlib.sha256(json.dumps(asked).encode()).hexdigest()[:32]
            record = Path(datasets.config.HF_DATASETS_CACHE, "healmpi", f"{key}.json")
            try:
                return _recorded(record) or self._downloaded(datasets, record)
            except OSError as error:
                allowed = f"expected a cache that can be written; set HF_HOME ({error_text(error)})"
                raise self.refused(allowed) from error

    def _downloaded(self, datasets: Any, record: Path) -> Named:
        from filelock import FileLock

        # Ranks that find no hub must not wait for it one after another.
        commit = ""
        if not self._trouble:  # a run asks for its files several times, and waits only once
            commit, self._trouble = self._commit(datasets)
        trouble = self._trouble
        record.parent.mkdir(parents=True, exist_ok=True)
        # The wait ends with the download of another process, or with that process. This cache
        # belongs to the package datasets, so it is locked with the library that datasets uses.
        with FileLock(record.with_suffix(".lock")):
            if recorded := _recorded(record):
                return recorded
            splits = self._splits_of_library(commit, record.parent / commit, trouble)
            files = [
                (name, cached["filename"])
                for name, rows in splits.items()
                for cached in rows.cache_files
            ]
            self.require(files, "expected a data set with samples")
            if not trouble:
                with replacing(record, record.with_suffix(".new")) as temporary:
                    temporary.write_text(json.dumps(files))
        return [(str(name), Path(path)) for name, path in files]

    def _commit(self, datasets: Any) -> tuple[str, str]:
        """The commit to download, or why the hub cannot be asked. Raises UsageError."""
        from huggingface_hub import HfApi, errors

        settings = self.settings
        hub = datasets.config.HF_ENDPOINT
        if datasets.config.HF_HUB_OFFLINE:
            return "", "HF_HUB_OFFLINE forbids a download"
        try:
            info = HfApi(hub).dataset_info(
                settings.name, revision=settings.revision or None, timeout=ANSWER_S
            )
        except errors.RevisionNotFoundError as error:
            allowed = f"expected a branch, tag or commit of {settings.name}"
            raise settings.refusal("revision", allowed) from error
        except errors.RepositoryNotFoundError as error:
            advice = "for a private or gated one, run 'hf auth login'"
            raise self.refused(f"expected a data set that {hub} has; {advice}") from error
        except Exception as error:  # its HTTP library has exceptions of its own
            return "", f"{hub} cannot be reached ({_short(error)})"
        return str(info.sha), ""

    def _splits_of_library(self, commit: str, folder: Path, trouble: str) -> Any:
        """The DatasetDict; only from the library's usual cache if there is trouble.

        After any error the library takes whichever revision its cache has. So each commit gets a
        cache of its own in `folder`.
        """
        settings = self.settings
        with quiet_datasets(is_offline=bool(trouble)) as datasets:
            try:
                self.require(not (trouble and settings.revision), "")
                return datasets.load_dataset(
                    settings.name,
                    settings.subset or None,
                    revision=commit or None,
                    cache_dir=None if trouble else str(folder),
                    keep_in_memory=False,
                )
            except Exception as error:  # the readers of many formats raise many kinds
                if trouble:
                    advice = "run the same command with --dry-run where the hub can be reached"
                    allowed = f"it is not in the cache, and {trouble}; to fill the cache, {advice}"
                    raise self.refused(allowed) from error
                allowed = f"expected a data set and data.subset that can be read ({_short(error)})"
                raise self.refused(allowed) from error


def _recorded(record: Path) -> Named:
    """The files that a record lists; empty unless all of them still exist."""
    try:
        files = [(str(name), Path(path)) for name, path in parse_json(record.read_text())]
    except FileNotFoundError, ValueError, TypeError:
        return []
    return files if all(path.is_file() for _, path in files) else []


def _short(error: Exception) -> str:
    text = " ".join(str(error).partition("Example of usage")[0].split())
    return text[:400] or type(error).__name__
