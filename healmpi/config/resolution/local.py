"""Resolves `data.local`: the ranks tell each other the names and digests of the files they find.

All decisions follow from what was gathered, so all ranks raise the same UsageError in the same step.
"""

import dataclasses
import platform
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.config.catalogue import AUTO, DATASETS, TASKS, Chosen
from healmpi.config.resolution.draft import Draft, refuse_changed
from healmpi.config.resolution.readers import reader_of
from healmpi.datasets.formats.arrays import Npz
from healmpi.datasets.formats.tables import Csv, TableFormat, Tables
from healmpi.datasets.local_files import LocalFiles, shared_out
from healmpi.datasets.partition import Natural
from healmpi.datasets.ranks import Peers
from healmpi.datasets.targets import TOKENS
from healmpi.datasets.user_files import UserFiles, may_have_samples, names_in, too_deep
from healmpi.faults import plan
from healmpi.learning.poisoning import BACKDOOR
from healmpi.plugins.finding import file_source, path_of
from healmpi.settings import UsageError
from healmpi.state import record

Allgather = Callable[[Any], list[Any]]
"""Returns a value of each rank, in rank order."""

WITH_LOCAL = "with data.local = true"

_NAMED = 5
"""Largest number of files that a message names."""


@record
class _Finds(NamedTuple):
    """What a rank has found.

    - place: its rank and host, for messages
    - file, folder: its options
    - reader: the data set for its files
    - names: its files, relative to their folder
    - unread: its subfolders that are left out, with the reason
    """

    place: str
    file: str
    folder: str
    reader: str
    names: tuple[str, ...]
    unread: dict[str, str]


def survey(
    sections: Mapping[str, Any], rank: int, allgather: Allgather
) -> tuple[dict[str, Any], LocalFiles]:
    """The sections with the same `data` on every rank, and the files of all ranks.

    Called on all ranks together. Raises UsageError.
    """
    own = mine = folder = None
    try:
        own = Draft(sections).custom("data", None) if sections["data"].factory else None
        if own is not None and not getattr(own.chosen, "reads_locally", False):
            raise _not_local(own.label)
        has_own_options = own is not None and not issubclass(own.chosen, TableFormat)
        folder, mine = _finds(
            sections, own.settings if own and has_own_options else sections["data"], rank
        )
        finds = allgather(mine)
    except UsageError as error:
        finds = allgather(error)
    for one in finds:
        if isinstance(one, UsageError):
            raise one
    assert folder is not None and mine is not None
    # Paths may differ between ranks. The recorded one must not depend on their order.
    file, given = min((one.file, one.folder) for one in finds)
    section = dataclasses.replace(sections["data"], file=file, folder=given)
    if not any(one.names for one in finds):
        raise _refusal(section, "expected files with samples, but no rank finds any there")
    if own is None:
        section = dataclasses.replace(section, dataset=_reader(section, finds))
    if not has_own_options:
        sections = {**sections, "data": section}
    kind: Any = own.chosen if own else DATASETS[section.dataset]
    names = {Path(name) for one in finds for name in one.names}
    found = kind.among(section, folder, names, Peers(allgather))
    found = found.noting({name: why for rank in finds for name, why in rank.unread.items()})
    _check_owners(section, found)

    used = {one.path.relative_to(folder).as_posix(): one for one in found.files}
    digests = allgather(
        {name: file_source(used[name].path).sha256 for name in mine.names if name in used}
    )
    agreed = {name: _digest(section, name, finds, digests) for name in used}
    finders = dict.fromkeys(found.owners, tuple(range(len(finds))))
    for name, one in used.items():
        finders[one.owner] = tuple(at for at in finders[one.owner] if name in digests[at])
        if not finders[one.owner]:
            raise _refusal(section, f"expected all files of {one.owner} on one rank")
    hosted = shared_out([*finders.values()], len(finds))
    here = {found.owners[node] for node in hosted[rank]}
    files = tuple(one._replace(is_here=one.owner in here) for one in found.files)
    local = LocalFiles(str(folder), found._replace(files=files), agreed, hosted)
    return dict(sections), local


def _finds(sections: Mapping[str, Any], given: Any, rank: int) -> tuple[Path, _Finds]:
    """The folder of this rank, and what it has. A path that does not exist has no files.

    - given: the options of the data set

    Raises UsageError.
    """
    if bool(given.file) == bool(given.folder):
        raise UsageError("data.local", True, "set either data.folder or data.file on every rank")
    host = platform.node()
    file, folder = (
        text.replace("{rank}", str(rank)).replace("{host}", host)
        for text in (given.file, given.folder)
    )
    path, names = path_of(file or folder), []
    try:
        if file:
            names = [Path(member.name) for member in Npz.belonging_to(path)]
            path = path.parent
        else:
            names = names_in(path)
        if public := getattr(given, "test_file", ""):
            names = [name for name in names if (path / name).resolve() != path_of(public).resolve()]
    except OSError as error:
        raise _refusal(given, f"rank {rank} on {host} cannot read it ({error.strerror})") from None
    reader = sections["data"].dataset
    if reader == AUTO and names and not sections["data"].factory:
        task = TASKS.get(sections["task"].name)
        section = dataclasses.replace(given, file=file, folder=folder)
        reader = reader_of(section, wants_tokens=task is not None and task.targets == TOKENS)
    listed = tuple(name.as_posix() for name in names)
    return path, _Finds(
        f"rank {rank} on {host}",
        given.file,
        given.folder,
        reader,
        listed,
        too_deep(path, names) if folder else {},
    )


def _refusal(section: Any, allowed: str) -> UsageError:
    return UsageError(
        f"data.{'file' if section.file else 'folder'}", section.file or section.folder, allowed
    )


def _reader(section: Any, finds: Sequence[_Finds]) -> str:
    """The name of the data set that reads the files of all ranks."""
    with_samples = [rank for rank in finds if any(map(may_have_samples, rank.names))]
    readers = {rank.reader: rank.place for rank in reversed(with_samples or finds) if rank.names}
    if readers.keys() == {Csv.name, Tables.name}:
        return Csv.name  # it reads the other owners' tables too
    if len(readers) > 1:
        there = ", ".join(f"{place} has {name}" for name, place in sorted(readers.items()))
        raise _refusal(section, f"expected files of one format, or data.dataset; {there}")
    (name,) = readers
    if name not in DATASETS or not DATASETS[name].reads_locally:
        raise _not_local(name)
    return name


def _not_local(name: str) -> UsageError:
    able = ", ".join(one for one, kind in DATASETS.items() if kind.reads_locally)
    allowed = f"expected false with the data set {name!r}; only {able} can be read locally"
    return UsageError("data.local", True, f"{allowed}, and classes with `reads_locally`")


def _check_owners(section: Any, found: UserFiles) -> None:
    if not found.owners:
        how = "such as Bonn.csv, or Bonn-train.csv and Bonn-test.csv"
        raise _refusal(
            section, f"expected files that are named after their owners {WITH_LOCAL}, {how}"
        )
    training = {one.owner for one in found.files if not one.is_test}
    if lacking := [owner for owner in found.owners if owner not in training]:
        there = f"{', '.join(lacking[:_NAMED])} has only a test file"
        raise _refusal(section, f"expected training samples of each owner {WITH_LOCAL}; {there}")


def _digest(
    section: Any, name: str, finds: Sequence[_Finds], digests: Sequence[Mapping[str, str]]
) -> str:
    """The SHA-256 of the file with this name. digests: those of each rank."""
    pairs = reversed([*zip(finds, digests, strict=True)])
    places = {some[name]: one.place for one, some in pairs if name in some}
    if "" in places:
        raise _refusal(section, f"{places['']} cannot read {name}")
    if len(places) > 1:
        where = " and ".join(sorted(places.values())[:_NAMED])
        what = f"{where} have different files with the name {name}"
        raise _refusal(section, f"{what}; a file's name is its owner's, so rename them")
    return next(iter(places))


def nodes_of(draft: Draft, local: LocalFiles, fixed: int) -> int:
    """Fill in what `data.local` implies. Returns the number of nodes; 0: it is not known yet.

    - fixed: the number of nodes that the topology requires; 0: any number
    """
    data, given, owners = draft.sections["data"], draft.sections["run"].nodes, local.of_all.owners
    why = f" {WITH_LOCAL}, where each file is a node"
    if data.partition != Natural.name:
        refuse_changed(data, "partition", f" or {Natural.name!r}{why}")
    refuse_changed(data, "owner", why)
    refuse_changed(draft.sections["partition"], "factory", why)
    draft.set("data", partition=Natural.name)
    if fixed and fixed != len(owners):
        raise data.refusal(
            "local",
            f"expected false, since the topology has {fixed} node(s) whatever the files are",
        )
    if local.is_preview:
        # With fewer, the usual number of nodes stands in, since most algorithms need three.
        return given or (len(owners) if len(owners) > 2 else 0)
    there = f"{', '.join(owners[:_NAMED])}{', ...' * (len(owners) > _NAMED)}"
    if len(owners) < 2:
        how = "start a rank where each file is, with mpirun or --hosts"
        raise _refusal(
            data, f"expected files of at least 2 owners{why}; there is only {there}: {how}"
        )
    if given not in (0, len(owners)):
        raise UsageError("run.nodes", given, f"expected 0 or {len(owners)}{why}: {there}")
    return len(owners)


def check(draft: Draft, chosen: Chosen) -> None:
    """Raise UsageError for options that need the samples of other owners."""
    if not chosen.rule.learns:
        raise draft.sections["data"].refusal(
            "local", "expected false, since this run trains no models"
        )
    if BACKDOOR in plan.poisonings(plan.events_of(draft.sections["faults"])):
        why = "its trigger consists of the largest values in the samples of all owners"
        raise UsageError(
            "faults: behaviour", "a backdoor", f"not possible {WITH_LOCAL}, since {why}"
        )
