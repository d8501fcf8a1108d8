"""Reads a data set from an npz file, as numpy.savez and numpy.savez_compressed write it,
or from npy files with the names of the arrays (npy_files.py).

    x, y                               all samples; a random part becomes the test set. Also X and
                                       Y, images and labels, data and target ...
    x_train, y_train, x_test, y_test   two parts, as in the MNIST file of Keras. Also train_images,
                                       train_labels ...
    arr_0, arr_1                       samples and labels, as numpy.savez(FILE, x, y) names them

An array of token ids is called tokens or input_ids; attention_mask, token_type_ids and position_ids
can come with it (npz_texts.py). The array of samples has the shape
[samples, features], [samples, rows, columns] or [samples, channels, rows, columns]; the channels
may also come last. Images of type uint8 keep their type, tokens become int64, and everything else
becomes float32. Labels are whole numbers, texts or booleans, one per sample, or one-hot. Pickled
objects are never loaded, so a file cannot run code. Large samples stay on disk unless they are
compressed.
"""

from __future__ import annotations

import functools
import zipfile
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.datasets import array_files, lazy_rows, npy_files, npz_texts, uncorrected_data
from healmpi.datasets.array_files import NPY, Arrays
from healmpi.datasets.array_names import LABELS, SAMPLES, TOKEN_IDS, by_part
from healmpi.datasets.census import Sites
from healmpi.datasets.data import (
    EXTRAS,
    MASK,
    PREDICTS,
    Dataset,
    Owned,
    dataset,
    imprecision,
    numbered,
    origins,
    split,
    test_fraction_option,
)
from healmpi.datasets.lazy_rows import FixedRows, LazyRows, Samples
from healmpi.datasets.npz_texts import Part
from healmpi.datasets.other_formats.advice import what_is
from healmpi.datasets.targets import FLAGS, IGNORED, NUMBERS, TOKENS
from healmpi.datasets.user_files import (
    UserData,
    UserFiles,
    drop_option,
    file_option,
    folder_option,
    in_order,
    owner_option,
    test_file_option,
)
from healmpi.machine import memory
from healmpi.plugins.finding import path_of
from healmpi.settings import Section, UsageError, option, plural
from healmpi.state import record

FIRST, LAST = "first", "last"
_CHANNELS = (1, 3, 4)  # usual numbers of channels

_MOST_MAPS = 256
"""A file with less than this part of a folder's bytes is read, since each map keeps a file open."""

_UNREADABLE = (OSError, EOFError, ValueError, RuntimeError, zipfile.BadZipFile, zlib.error)


class Names(NamedTuple):
    """Names of the arrays with samples, their labels, their owners, and EXTRAS; '': unknown."""

    x: str
    y: str
    owner: str = ""
    attention_mask: str = ""
    token_type_ids: str = ""
    position_ids: str = ""

    @property
    def extras(self) -> dict[str, str]:
        """The name in the file of each extra that it has."""
        return {kind: name for kind in EXTRAS if (name := getattr(self, kind))}


class Read(NamedTuple):
    """The arrays of a data set.

    - pairs: the names of the arrays of each part
    - arrays: the arrays by name; those of samples may be lazy
    - left: names of unused arrays and files
    - owners: names of the owners of files
    """

    pairs: list[Names]
    arrays: dict[str, Any]
    left: list[str]
    owners: tuple[str, ...]


@record
class _Layout(NamedTuple):
    """What a file has.

    - parts: for training (0) and test (1), the `_type` of each array
    - left: names of unused arrays
    """

    parts: dict[int, dict[str, object]]
    left: list[str]


class Npz(UserData):
    """Custom arrays in an npz file, or in npy files."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'npz'."""

        title: ClassVar[str] = "data"
        file: str = file_option()
        folder: str = folder_option()
        test_file: str = test_file_option()
        owner: str | int = owner_option()
        drop: tuple[str | int, ...] = drop_option()
        channels: str = option(
            "",
            "'npz': position of the channel axis of images: 'first' for [samples, channels,"
            " rows, columns], or 'last'. Empty: the axis with length 1, 3 or 4.",
            choices=("", FIRST, LAST),
        )
        pad_token: int = option(
            -1,
            "'npz': the token with which texts are padded, if the file has no attention_mask. -1: "
            "that of the model's tokenizer or configuration, if any.",
            low=-1,
            high=2**31 - 1,
        )
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "npz"
    suffixes: ClassVar[tuple[str, ...]] = (".npz", ".npy")
    endings: ClassVar[Sequence[str]] = (".npz", NPY)
    images: ClassVar[bool] = True
    reads_locally: ClassVar[bool] = True
    settings: Settings

    def found(self) -> UserFiles:
        """The files. Of the npy files that belong together, one stands for all."""
        found = super().found()
        if not (self.settings.folder and npy_files.is_npy(found.files[0].path)):
            return found
        if self.of_all_ranks:
            return npy_files.one_of_each(found)
        return npy_files.in_folder(path_of(self.settings.folder), found)

    def files(self) -> tuple[Path, ...]:
        here = (one.path for one in self.files_to_read().files if one.is_here)
        return tuple(path for one in here for path in self._paths(one).values())

    def _paths(self, path: Path) -> dict[str, Path]:
        """The npy files that a file stands for, by the names of their arrays; else the file."""
        if not npy_files.is_npy(path) or (path.is_file() and array_files.is_archive(path)):
            return {"": path}
        return npy_files.beside(path, str(self.settings.owner))

    def load(self, seed: int) -> Dataset:
        """Load the samples: uint8 images keep their type, tokens become int64, the rest float32."""
        found = self.files_to_read()
        read = Read(*self._read(found, labels_only=False), found.owners)
        return self._from_arrays(self.name, read, seed, self.sites(found))

    def _from_arrays(self, name: str, read: Read, seed: int, sites: Sites | None = None) -> Dataset:
        pairs, arrays, left, _ = read
        owners, names = self._owners(pairs, arrays, read.owners)
        x = [self._samples(pair, arrays) for pair in pairs]
        channels_last = self._channels_last(pairs[0].x, x[0])
        if channels_last:
            x = [lazy_rows.changed(part, _channels_first) for part in x]
        sizes = " and ".join(f"{p.x} has {one.shape[1:]}" for p, one in zip(pairs, x, strict=True))
        self.require(x[0].shape[1:] == x[-1].shape[1:], f"expected samples of equal shape; {sizes}")
        are_texts = self._are_tokens(pairs, x)
        if self.peers.is_local and (are_texts or self.wanted == TOKENS):
            why = "since the padding of tokens is found by looking at the samples of all owners"
            raise UsageError("data.local", True, f"expected false with arrays of tokens, {why}")
        extras = self._extras(pairs, arrays, are_texts)
        parts = [*map(Part, x, self._targets(pairs, arrays), extras, owners)]
        parts, unlabelled = self._with_targets(pairs, parts, are_texts)
        y = [part.y for part in parts]
        labels: tuple[str, ...] = ()
        if self.wanted not in (NUMBERS, FLAGS, TOKENS):
            y, labels = self._classes(pairs, y, owners[-1])
        x, classes = [part.x for part in parts], len(labels)
        if self.wanted == TOKENS:
            classes = 1 + max(int(_whole(one).max()) for one in (*x, *y))

        said = f"samples: {' and '.join(pair.x for pair in pairs)}"
        said += f", with {', '.join(pairs[0].extras)}" if are_texts and pairs[0].extras else ""
        said += f"; labels: {' and '.join(pair.y for pair in pairs)}"
        said += "; channels last" if channels_last else ""
        left += [] if are_texts else [name for pair in pairs for name in pair.extras.values()]
        left += [f"{plural(unlabelled, 'sample')} without a target"] if unlabelled else []
        said += f"; left out: {', '.join(left)}" if left else ""
        (x, origin), first, last = self._stored(pairs, x), parts[0], parts[-1]
        if len(pairs) == 2:
            owned = None if first.owners is None else Owned(names, first.owners, last.owners, sites)
            data = dataset(name, x[0], y[0], x[1], y[1], classes, labels, said, owned)
            data = replace(data, train_extras=first.extras, test_extras=last.extras)
        else:
            how = self.settings.test_fraction, seed, labels, said, first.owners, names
            data = split(name, x[0], y[0], classes, *how, extras=first.extras, sites=sites)
        unused = [name for name in left if name not in self.settings.drop] if are_texts else []
        return replace(data, origin=origin).noting(npz_texts.unused_note(unused))

    def samples(self) -> int:
        """The number of labels; 0 if the file cannot be used. `load` then reports the reason."""
        try:
            pairs, arrays, _ = self._read(self.found(), labels_only=True)
        except UsageError:
            return 0
        return max(arrays[pairs[0].y].shape, default=0) if pairs else 0

    # Select the arrays.

    def _read(
        self, found: UserFiles, labels_only: bool
    ) -> tuple[list[Names], dict[str, np.ndarray], list[str]]:
        """Read the arrays of all files.

        Returns the array names for each part, the arrays by name, and the names of unused arrays
        and files.
        """
        here = {at: one for at, one in enumerate(found.files) if one.is_here}
        paths = [self._paths(one.path) for one in here.values()]
        sizes = [sum(path.stat().st_size for path in one.values()) for one in paths]
        # A class that changes what `load` returns may rely on arrays.
        is_large = sum(sizes) >= lazy_rows.LEAST_MAPPED_BYTES and type(self).load is Npz.load
        maps = [is_large and size * _MOST_MAPS >= sum(sizes) for size in sizes]
        if not (self.settings.folder or found.files[1:]):
            return self._read_file(paths[0], labels_only, maps[0])
        if found.owners and self.settings.owner != "":
            allowed = "the folder already has one file per owner; leave this option empty"
            raise self.settings.refusal("owner", allowed)
        parts: dict[int, list[dict[str, np.ndarray]]] = {}
        layouts: dict[int, _Layout] = {}
        numbers = found.owner_numbers
        for (at, one), its_paths, is_mapped in zip(here.items(), paths, maps, strict=True):
            pairs, arrays, others = self._read_file(
                its_paths, labels_only, is_mapped, one.is_public
            )
            layouts[at] = _Layout({}, others)
            is_one = one.is_test is None or len(pairs) == 1
            self.require(is_one, f"expected training or test samples in {one.path.name}, not both")
            for place, pair in enumerate(pairs):
                x, y = (arrays[name] for name in ((pair.y,) * 2 if labels_only else pair[:2]))
                own = {
                    "x": x,
                    "y": y,
                    "owner": arrays.get(pair.owner, np.full(len(y), numbers[at])),
                }
                own |= {kind: arrays[name] for kind, name in pair.extras.items() if name in arrays}
                number = place if one.is_test is None else int(one.is_test)
                parts.setdefault(number, []).append(own)
                layouts[at].parts[number] = {name: _type(array) for name, array in own.items()}
        if not labels_only:
            layouts = self.peers.merged("columns", layouts)
            self._check_layouts(found, layouts)
        left = dict.fromkeys(
            [*found.left, *(name for one in layouts.values() for name in one.left)]
        )
        named, joined = [], dict[str, Any]()
        for place, part in sorted(parts.items()):
            names = {name: f"{name} (test)" if place else name for name in part[0]}
            named.append(Names(**names))
            joined |= {names[name]: lazy_rows.joined([own[name] for own in part]) for name in names}
        return named, joined, [*left]

    def _check_layouts(self, found: UserFiles, layouts: Mapping[int, _Layout]) -> None:
        """Raise UsageError unless the arrays of the files can be joined."""
        first, tested = dict[int, int](), set[str]()
        for at, layout in layouts.items():
            for part, types in layout.parts.items():
                other = first.setdefault(part, at)
                self.require(
                    types == layouts[other].parts[part],
                    "expected arrays of the same type and shape in all files; those in "
                    f"{found.files[at].path.name} differ from those in {found.files[other].path.name}",
                )
            tested |= {found.files[at].owner} if 1 in layout.parts else set()
        if self.peers.is_local and tested - {""}:
            lacking = ", ".join(one for one in found.owners if one not in tested)
            self.require(
                not lacking, f"expected a test part of each owner or none; {lacking} has none"
            )

    def _read_file(
        self, paths: Mapping[str, Path], labels_only: bool, is_mapped: bool, is_public: bool = False
    ) -> tuple[list[Names], dict[str, np.ndarray], list[str]]:
        """Read the arrays of one file. The result has the same form as that of `_read`.

        - paths: as `_paths` returns them
        - is_mapped: whether samples, and tokens to predict, stay on disk if they can
        - is_public: whether it is `data.test_file`, whose samples need no owners
        """
        try:
            with self._opened(paths) as stored:
                names = [name for name in stored.names if name not in map(str, self.settings.drop)]
                pairs = self._positional(stored, names) or self._pairs(
                    names, "" not in paths, is_public
                )
                pairs = self._with_extras(
                    pairs if is_public else self._with_owners(pairs, names), names
                )
                used = [name for pair in pairs for name in (pair[1:2] if labels_only else pair)]
                large = {name for pair in pairs for name in (pair.x, *pair.extras.values())}
                large |= {pair.y for pair in pairs if self.wanted == TOKENS}
                # Splitting the samples copies them.
                copies = 2 if len(pairs) == 1 and not labels_only else 1
                arrays: dict[str, Any] = {}
                for name in filter(None, dict.fromkeys(used)):
                    found = None
                    if is_mapped and name in large and (header := stored.header(name)):
                        found = stored.mapped(name, header, verify=not labels_only)
                    if found is None or found.ndim < 2:
                        arrays[name] = self._array(stored, name, copies)
                    else:
                        arrays[name] = lazy_rows.fixed(found)
                return pairs, arrays, [name for name in stored.names if name not in used]
        except UsageError:
            raise
        except _UNREADABLE as error:
            raise self.refused(f"expected a readable, complete file ({error})") from error

    def _opened(self, paths: Mapping[str, Path]) -> Arrays:
        """The arrays of one file. paths: as `_paths` returns them."""
        for name, path in paths.items():
            with path.open("rb") as raw:
                begin = raw.read(64)
            is_single = begin.startswith(array_files.MAGIC)
            if not (is_single if name else zipfile.is_zipfile(path)):
                what = what_is(path) or "in a different format"
                if is_single:
                    what = f"a single array from numpy.save; give its name the ending {NPY}"
                if name:
                    raise self.refused(f"expected a file from numpy.save; {path.name} is {what}")
                raise self.refused(f"expected an npz file written by numpy.savez; this is {what}")
        return array_files.opened(paths)

    def _pairs(self, found: Sequence[str], are_files: bool, is_public: bool = False) -> list[Names]:
        samples = by_part(found, SAMPLES) or by_part(found, TOKEN_IDS)
        labels = by_part(found, LABELS)
        if self.wanted == TOKENS and not labels:
            labels = samples
        several = [names for one in (samples, labels) for names in one.values() if len(names) > 1]
        parts = [part for part in samples if part in labels]
        if "train" in parts and "test" in parts and not several:
            parts = [part for part in parts if part]
        if several or ("" in parts and len(parts) > 1):
            listed = ", ".join(
                sorted(several[0] if several else {samples[one][0] for one in parts})
            )
            allowed = f"several arrays could be the samples or the labels; add all but one of these to data.drop: {listed}"
            raise self.settings.refusal("drop", allowed)
        pairs = {part: Names(samples[part][0], labels[part][0]) for part in parts}
        if is_public and "test" in pairs:
            return [pairs["test"]]
        main = pairs.get("") or pairs.get("train")
        if main is None and are_files:
            raise self.refused(
                "expected samples and labels, as in x.npy with y.npy beside it, or x_train.npy with "
                "y_train.npy; a single array is enough only for task.name = 'next-token'"
            )
        if main is None:
            raise self.refused(
                "expected arrays named (x, y), (images, labels), (data, target) or (x_train, "
                f"y_train, x_test, y_test); the file has {', '.join(sorted(found)) or 'none'}"
            )
        other = pairs.get("test") or pairs.get("val")
        return [main, other] if other else [main]

    def _positional(self, stored: Arrays, names: Sequence[str]) -> list[Names]:
        """If the only arrays are arr_0 and arr_1, the one with more axes contains the samples."""
        if sorted(names) != ["arr_0", "arr_1"]:
            return []
        y, x = sorted(
            ["arr_1", "arr_0"],
            key=lambda name: len((stored.header(name) or self._array(stored, name, 1)).shape),
        )
        return [Names(x, y)]

    def _array(self, stored: Arrays, name: str, copies: int) -> np.ndarray:
        """An array in memory. copies: how often it will be there, at least."""
        if header := stored.header(name):
            memory.require(copies * header.nbytes, f"the array {name}")
        try:
            array = stored.read(name)
        except ValueError as error:
            if header:
                raise
            how = "save texts with array.astype(str), and numbers as numbers"
            raise self.refused(f"{name} cannot be read without pickle ({error}); {how}") from error
        if not isinstance(array, np.ndarray) or array.dtype.kind not in "buifUS":
            kind = array.dtype if isinstance(array, np.ndarray) else "not an array"
            raise self.refused(f"expected numbers; {name} is {kind}")
        return array

    def _with_owners(self, pairs: Sequence[Names], found: Sequence[str]) -> list[Names]:
        """Add the name of the array of owners to each pair."""
        if not (owner := str(self.settings.owner)):
            return [*pairs]
        names = [[owner], []] if len(pairs) == 1 or owner in found else [[], []]
        for one, part in zip(names, ("train", "test"), strict=True):
            one += [f"{owner}_{part}", f"{part}_{owner}"]
        there = [next((name for name in one if name in found), "") for one in names]
        if not there[0]:
            listed = ", ".join(sorted({*found} - {name for pair in pairs for name in pair}))
            raise self.settings.refusal(
                "owner", f"expected one of the other arrays: {listed or 'none'}"
            )
        return [pair._replace(owner=name) for pair, name in zip(pairs, there, strict=False)]

    def _with_extras(self, pairs: Sequence[Names], found: Sequence[str]) -> list[Names]:
        """Add the names of the arrays that come with tokens to each pair."""
        pairs = [*pairs]
        for kind in EXTRAS:
            named = by_part(found, (kind,))
            for place, pair in enumerate(pairs):
                part = next(iter(by_part([pair.x], (*SAMPLES, *TOKEN_IDS))), "")
                # The training part can do without its name.
                others = () if place else ("", "train")
                names = next((named[one] for one in (part, *others) if one in named), [""])
                pairs[place] = pair._replace(**{kind: names[0]})
        return pairs

    def _owners(
        self, pairs: Sequence[Names], arrays: Mapping[str, np.ndarray], names: Sequence[str]
    ) -> tuple[list[np.ndarray | None], tuple[str, ...]]:
        """The owners of the samples of each part, int64 [samples], and their names.

        - names: names of the files' owners; used only with `data.folder`
        """
        found = [arrays[pair.owner] if pair.owner else None for pair in pairs]
        if (self.settings.folder or self.settings.test_file) and self.settings.owner == "":
            return (found, tuple(names)) if names else ([None, None], ())
        if found[0] is None:
            return found, ()
        for pair, owners in zip(pairs, found, strict=True):
            if owners is not None:
                count, shape = len(arrays[pair.x]), owners.shape
                allowed = f"expected an owner for each of {count} samples"
                self.require(shape == (count,), f"{allowed}; {pair.owner} has the shape {shape}")
        texts = [owners.astype(str) for owners in found if owners is not None]
        known, codes = np.unique(np.concatenate(texts), return_inverse=True)
        order = sorted(range(len(known)), key=lambda code: in_order(known[code]))
        parts = np.split(np.argsort(order)[codes.reshape(-1)], [len(texts[0])])
        return [parts[0], parts[1] if len(texts) > 1 else None], tuple(map(str, known[order]))

    # Check the arrays.

    def _samples(self, pair: Names, arrays: Mapping[str, np.ndarray]) -> Samples:
        """The samples as stored. Raises UsageError if their shape cannot be used."""
        (name, x), y = (pair.x, arrays[pair.x]), arrays[pair.y]
        self.require(x.dtype.kind not in "US", f"expected numbers; {name} is {x.dtype}")
        has = f"{name} has the shape {x.shape}"
        how = f"; for a single feature, save {name}.reshape(-1, 1)" if x.ndim == 1 else ""
        self.require(
            x.ndim in (2, 3, 4), f"expected samples with one to three axes each; {has}{how}"
        )
        self.require(x.size, f"expected at least one sample with at least one feature; {has}")
        count = max(y.shape[:2], default=0) if 1 in y.shape[:2] else len(y) if y.ndim else 0
        if y.ndim and count != len(x):
            allowed = (
                f"expected as many labels as samples; {name} has {len(x)} but {pair.y} has {count}"
            )
            if x.shape[-1] == count:
                allowed += f"; the samples seem to be on the last axis of {name}, "
                allowed += f"so save numpy.moveaxis({name}, -1, 0) instead"
            raise self.refused(allowed)
        return x

    def _channels_last(self, name: str, x: Samples) -> bool:
        """Whether the channels of images are the last axis."""
        if x.ndim != 4 or self.settings.channels:
            return x.ndim == 4 and self.settings.channels == LAST
        first, middle, last = x.shape[1:]
        if last in _CHANNELS and first in _CHANNELS and first != middle and middle != last:
            raise self.settings.refusal(
                "channels",
                f"the channel axis is ambiguous, since {name} has the shape {x.shape}; use 'first' or 'last'",
            )
        return last in _CHANNELS and (
            first not in _CHANNELS or (first == middle and middle != last)
        )

    def _are_tokens(self, pairs: Sequence[Names], x: Sequence[Samples]) -> bool:
        tokens = self.keeps_tokens or bool(by_part([pairs[0].x], TOKEN_IDS))
        return tokens and x[0].ndim == 2 and all(part.dtype.kind in "iu" for part in x)

    def _extras(
        self, pairs: Sequence[Names], arrays: Mapping[str, np.ndarray], are_texts: bool
    ) -> list[dict[str, np.ndarray]]:
        """The arrays that come with the tokens of each part."""
        token = self.settings.pad_token
        if token >= 0 and (not are_texts or pairs[0].attention_mask):
            why = f"the file has an {MASK}" if are_texts else "the samples are not tokens"
            raise self.settings.refusal("pad_token", f"expected -1, since {why}")
        names = ", ".join(name for pair in pairs for name in pair.extras.values())
        if not are_texts or (
            names and uncorrected_data.tolerates(f"the model does not get {names}")
        ):
            return [{} for _ in pairs]
        for kind in EXTRAS:
            without = [pair.x for pair in pairs if kind not in pair.extras]
            self.require(
                len(without) in (0, len(pairs)),
                f"expected {kind} for both parts or for neither; {', '.join(without)} has none",
            )
        try:
            found = [
                {
                    kind: npz_texts.extra(kind, name, arrays[name], arrays[pair.x])
                    for kind, name in pair.extras.items()
                }
                for pair in pairs
            ]
        except ValueError as error:
            raise self.refused(str(error)) from error
        if token < 0:
            return found
        masks = npz_texts.masks_for(token, [arrays[pair.x] for pair in pairs])
        return [{MASK: mask} | others for mask, others in zip(masks, found, strict=True)]

    def _stored(
        self, pairs: Sequence[Names], x: Sequence[Samples]
    ) -> tuple[list[Samples], np.ndarray | float]:
        """The samples of all parts in the types of a Dataset, and its `origin`."""
        if x[0].ndim > 2 and all(part.dtype == np.uint8 for part in x):
            return [lazy_rows.changed(part, np.ascontiguousarray) for part in x], 0.0
        if self._are_tokens(pairs, x):
            as_tokens = functools.partial(np.ascontiguousarray, dtype=np.int64)
            return [lazy_rows.changed(part, as_tokens) for part in x], 0.0
        found = [self._float_rows(pair.x, part) for pair, part in zip(pairs, x, strict=True)]
        is_precise = x[0].dtype != np.float32 and x[0].dtype.itemsize >= 4
        if x[0].ndim == 2 and is_precise and not self.unscaled:
            known = _extremes(x[0]) if isinstance(x[0], LazyRows) else x[0].astype(float)
            taken = origins(known, self.peers)
            if taken.any():
                found = [lazy_rows.changed(part, functools.partial(_less, taken)) for part in x]
            return found, taken
        return found, 0.0

    def _float_rows(self, name: str, x: Samples) -> Samples:
        """Samples as float32. Those of a map are checked now, others when they are read."""
        if not isinstance(x, FixedRows):
            return lazy_rows.changed(x, functools.partial(self._floats, name))
        first = 0
        for block in lazy_rows.blocks(x, len(x)) if x.dtype.kind == "f" else ():
            first += len(self._floats(name, block, first))
        return x.mapped(functools.partial(np.ascontiguousarray, dtype=np.float32))

    def _floats(self, name: str, x: np.ndarray, first: int = 0) -> np.ndarray:
        """Numbers as float32, which must be finite. first: the index of the first row."""
        with np.errstate(over="ignore"):
            values = np.ascontiguousarray(x, np.float32)
        if not np.isfinite(values).all():
            place = tuple(int(at) for at in np.argwhere(~np.isfinite(values))[0])
            where = f"{name}{[first + place[0], *place[1:]]}"
            raise self.refused(
                f"expected numbers that are finite in float32; {where} is {x[place]}"
            )
        return values

    def _targets(
        self, pairs: Sequence[Names], arrays: Mapping[str, np.ndarray]
    ) -> list[np.ndarray]:
        """The labels of each part, in the shape that the task needs."""
        if self.wanted in (NUMBERS, FLAGS):
            return [self._numbers(pair, arrays) for pair in pairs]
        if self.wanted == TOKENS:
            return [arrays[pair.y] for pair in pairs]
        return [self._labels(pair, arrays) for pair in pairs]

    def _with_targets(
        self, pairs: Sequence[Names], parts: list[Part], are_texts: bool
    ) -> tuple[list[Part], int]:
        """The samples of each part that have a target, and the number of the others."""
        if self.wanted in (NUMBERS, FLAGS):
            return parts, 0
        if self.wanted == TOKENS:
            parts = self._next_tokens(pairs, parts)
            kept = [npz_texts.has_target(part.y) for part in parts]
        elif self.peers.is_local:
            is_marked = any(one.y.dtype.kind in "if" and (one.y == IGNORED).any() for one in parts)
            self.require(
                not is_marked, f"expected no label {IGNORED} with data.local; remove these samples"
            )
            return parts, 0
        else:
            kept = npz_texts.has_class([part.y for part in parts], are_texts)
        if not all(map(np.all, kept)) and uncorrected_data.tolerates(
            f"{IGNORED} is taken for a class"
        ):
            return parts, 0
        for pair, rows in zip(pairs, kept, strict=True):
            self.require(
                rows.all() or rows.sum() > (len(pairs) == 1),
                f"expected training and test samples with a target that is neither {IGNORED} nor "
                f"padding; {pair.y} has {rows.sum()}",
            )
        return [*map(Part.rows, parts, kept)], sum(int((~rows).sum()) for rows in kept)

    def _numbers(self, pair: Names, arrays: Mapping[str, np.ndarray]) -> np.ndarray:
        """The numbers or flags of each sample: float32 [samples, targets]."""
        name, y, count = pair.y, arrays[pair.y], len(arrays[pair.x])
        self.require(y.dtype.kind not in "US", f"expected numbers to predict; {name} is {y.dtype}")
        if y.ndim == 1 or y.shape == (1, count):
            y = y.reshape(-1, 1)
        allowed = f"expected one or several numbers for each sample; {name} has the shape {y.shape}"
        self.require(y.ndim >= 2 and len(y) == count, allowed)
        if self.wanted == FLAGS and len(wrong := y[~np.isin(y, (0, 1))]):
            raise self.refused(
                f"expected 0 or 1 for each label of a sample with task.name = 'multi-label'; {name} "
                f"contains {wrong[0]}"
            )
        files = arrays[pair.owner] + 1 if self.peers.is_local else None
        values, reason = self._floats(name, y), imprecision(y, self.peers, files)
        self.require(not reason, reason)
        return values

    def _next_tokens(self, pairs: Sequence[Names], parts: Sequence[Part]) -> list[Part]:
        """The parts with a target for each position."""
        try:
            found = [
                npz_texts.next_tokens(part, pair.x, pair.y)
                for pair, part in zip(pairs, parts, strict=True)
            ]
        except ValueError as error:
            raise self.refused(str(error)) from error
        allowed = (
            f"expected samples of equal length; {' and '.join(pair.y for pair in pairs)} differ"
        )
        self.require(found[0].x.shape[1] == found[-1].x.shape[1], allowed)
        return found

    def _labels(self, pair: Names, arrays: Mapping[str, np.ndarray]) -> np.ndarray:
        """One label per sample, as numbers or texts."""
        y, count = arrays[pair.y], len(arrays[pair.x])
        if y.ndim == 2 and 1 in y.shape:
            y = y.reshape(-1)
        elif y.ndim == 2 and np.isin(y, (0, 1)).all() and (y.sum(axis=1) == 1).all():
            y = y.argmax(axis=1)
        self.require(
            y.shape == (count,),
            f"expected one label per sample, as an array with one axis or one-hot; {pair.y} "
            f"has the shape {arrays[pair.y].shape}; for several targets per sample, "
            "set task.name = 'multi-label' or 'regression'",
        )
        if y.dtype.kind == "S":
            return np.char.decode(y, "utf-8", "replace")
        if y.dtype.kind == "f" and not (whole := np.isfinite(y) & (y == np.floor(y))).all():
            place = int(whole.argmin())
            allowed = f"labels must be text or whole numbers, but {pair.y}[{place}] is {y[place]}"
            raise self.refused(f"{allowed}; {PREDICTS}")
        return y

    def _classes(
        self, pairs: Sequence[Names], labels: Sequence[np.ndarray], owners: np.ndarray | None
    ) -> tuple[list[np.ndarray], tuple[str, ...]]:
        """The classes of each part, int64 [samples], and their names.

        - owners: those of the last part
        """
        public = int((owners < 0).sum()) if self.peers.is_local and owners is not None else 0
        count = self.peers.total("numbers of samples", sum(map(len, labels)) - public) + public
        types = " and ".join(f"{p.y} is {y.dtype}" for p, y in zip(pairs, labels, strict=True))
        is_same = len({one.dtype.kind in "US" for one in labels}) == 1
        self.require(is_same, f"expected labels of one type; {types}")
        try:
            classes, names = numbered(np.concatenate(labels), self.peers, count)
        except ValueError as error:
            raise self.refused(f"{error} ({' and '.join(pair.y for pair in pairs)})") from error
        parts = np.split(classes, [len(labels[0])])[: len(labels)]
        allowed = (
            f"expected the same classes in both parts; no label of {pairs[-1].y} is in {pairs[0].y}"
        )
        has = [np.bincount(part, minlength=len(names)) > 0 for part in parts]
        self.require(self.peers.any("categories and classes", has).all(axis=0).any(), allowed)
        return parts, names


def _whole(x: Any) -> Any:
    """Samples that have the methods of an array."""
    return x[:] if lazy_rows.may_vary(x) else x


def _channels_first(x: np.ndarray) -> np.ndarray:
    return np.ascontiguousarray(np.moveaxis(x, -1, 1))


def _less(origin: np.ndarray, x: np.ndarray) -> np.ndarray:
    """Features as float32, after their offsets were subtracted in float64."""
    found = np.array(x, np.float32, order="C")
    for feature in np.flatnonzero(origin):
        found[:, feature] = x[:, feature].astype(np.float64) - origin[feature]
    return found


def _extremes(x: LazyRows) -> np.ndarray:
    """All that `origins` needs of each feature: its least, largest and worst rounded value."""
    found = np.zeros((0, x.shape[1]))
    for block in lazy_rows.blocks(x, len(x)):
        both = np.concatenate([found, block], dtype=np.float64)
        worst = np.abs(both.astype(np.float32) - both).argmax(axis=0)
        found = np.stack([both.min(axis=0), both.max(axis=0), both[worst, range(len(worst))]])
    return found


def _type(array: np.ndarray) -> object:
    """Type and shape of an array's entries. Strings of any length count as one type."""
    return array.dtype.kind if array.dtype.kind in "US" else array.dtype, array.shape[1:]
