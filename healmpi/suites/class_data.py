"""Checks that the data sets of the benchmark classes are the true ones."""

import hashlib
from collections.abc import Iterable
from importlib import resources

from healmpi.config.configuration import Config
from healmpi.files.text_tables import packed
from healmpi.settings import UsageError

EMBEDDED = {
    "spambase": (
        "spambase.csv.gz",
        "5c7d6b583d8188c96f7a40bf366654a62dff64818a901c06823d5f4882e412cc",
    ),
    "mnist10k": (
        "mnist10k.npz",
        "f1a23f2fb1a1c97bb00a811807ddd50a888dbcdcdead94147993273c22ee3f37",
    ),
}
"""Data set -> its file in healmpi/data, and the SHA-256 of that file."""

IN_FOLDERS = {
    "mnist": (
        "ba891046e6505d7aadcbbe25680a0738ad16aec93bde7f9b65e87a2fc25776db",
        "65a50cbbf4e906d70832878ad85ccda5333a97f0f4c3dd2ef09a8a9eef7101c5",
        "0fa7898d509279e482958e8ce81c8e77db3f2f8254e26661ceb7762c4d494ce7",
        "ff7bcfd416de33731a308c3f266cc351222c34898ecbeaf847f06e48f7ec33f2",
    ),
    "fashion-mnist": (
        "c59f468a2f672dc815687fe0f83887768d799fd8a3f3276145d20f83aa44d888",
        "bad3541b69d912435c50bb6ba87bec294ff4f6a2e1246121d8633921760443d9",
        "5b4141f0afbad91edebe8549f8fcffe087ea10ca49f1dbef5c9a5cd8815ce37b",
        "0402a96d92fd2663957122ceb108a494c5af83dab82d92729df917d7dec38c34",
    ),
}
"""Data set -> the SHA-256 of its unpacked files, in the order of idx.IDX_NAMES.

An unpacked file has only the shape and the samples. `zcat FILE | sha256sum` prints its digest.
"""

_ADVICE = (
    "One data.folder can hold both data sets, in mnist and fashion-mnist or as torchvision has "
    "them. --only selects the runs of one data set"
)


def check(configs: Iterable[Config]) -> None:
    """Raise UsageError if a data set of these resolved configurations is missing or altered."""
    places = {(one.data.dataset, one.data.folder): one for one in configs if one.learns}
    for (dataset, _), config in places.items():
        if dataset in EMBEDDED:
            _check_embedded(*EMBEDDED[dataset])
        elif dataset in IN_FOLDERS:
            _check_folder(dataset, config)


def _check_embedded(name: str, expected: str) -> None:
    file = resources.files("healmpi") / "data" / name
    if not file.is_file() or hashlib.sha256(file.read_bytes()).hexdigest() != expected:
        allowed = "expected the file that healmpi is published with; install healmpi again"
        raise UsageError("data file", str(file), allowed)


def _check_folder(dataset: str, config: Config) -> None:
    try:
        files = config.chosen.data.files()
    except UsageError as error:
        option, value, allowed = error.args
        raise UsageError(option, value, f"for {dataset!r}, {allowed}. {_ADVICE}") from None
    for path, expected in zip(files, IN_FOLDERS[dataset], strict=True):
        try:
            with packed.opened(path) as stream:
                found = hashlib.file_digest(stream, "sha256").hexdigest()
        except (OSError, packed.ArchiveError) as error:
            allowed = f"expected a readable, complete file ({error})"
            raise UsageError("data file", str(path), allowed) from None
        if found != expected:
            what = _described(found, dataset, expected)
            raise UsageError("data file", str(path), f"a class needs the true {dataset!r}, {what}")


def _described(found: str, dataset: str, expected: str) -> str:
    """Say what a wrong file is, and what to do. found, expected: digests."""
    for other, digests in IN_FOLDERS.items():
        if other != dataset and found in digests:
            return f"but this file belongs to {other!r}. {_ADVICE}"
    digests_differ = f"but the SHA-256 of the unpacked file is {found} instead of {expected}"
    return f"{digests_differ}. For other data, write a suite file of your own"
