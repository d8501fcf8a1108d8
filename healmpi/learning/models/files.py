"""Reads and writes networks as files of named tensors, and starts runs from them.

The formats are safetensors and torch's own. torch files are read without executing any code in
them. Hugging Face networks can also be written as folders.
"""

from __future__ import annotations

import functools
import itertools
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.pretrained_folders import ADAPTER_CONFIG
from healmpi.files.nesting import parse_json
from healmpi.learning.models.huggingface import adapters
from healmpi.settings import UsageError, error_text, installing

if TYPE_CHECKING:
    import torch
    from torch import nn

SAFETENSORS, TORCH = ".safetensors", (".pt", ".pth")
"""File name suffixes of the two formats."""

STATE, FACTS = "state_dict", "metadata"
"""Keys of the dictionary in a torch file."""


WRAPPERS = re.compile(
    r"^((_orig_mod|module|base_model\.model)\.)+|\b(_orig_mod|_(fsdp|checkpoint)_wrapped_module)\."
)
"""What torch.compile, data parallelism and peft add to the names of tensors."""


def unwrapped(name: str) -> str:
    """The name of a tensor in the network itself."""
    return WRAPPERS.sub("", name)


def facts_of(data: Dataset) -> dict[str, Any]:
    """What a user of a network needs to know about the data on which it was trained."""
    facts: dict[str, Any] = {"input_shape": list(data.input_shape)}
    if data.features:
        facts["features"] = list(data.features)
    if data.train_x.dtype.kind != "i":
        mean, std = np.broadcast_arrays(data.mean + data.origin, data.std)
        facts |= {"mean": mean.tolist(), "std": std.tolist()}
    names = data.labels or map(str, range(data.classes))
    facts |= data.encoding
    return facts | {"classes" if data.classes else "targets": list(names)}


def write(path: Path, module: nn.Module, facts: Mapping[str, Any]) -> None:
    """Write the state_dict of a network, or a folder if the path has no suffix.

    - facts: metadata to store with the tensors; in a safetensors file each value is JSON

    Raises OSError, and UsageError if the format does not suit the network.
    """
    if not path.suffix:
        _write_folder(path, module, facts)
        return
    state = _copies(module)
    if path.suffix == SAFETENSORS:
        from safetensors.torch import save

        texts = {name: json.dumps(value, ensure_ascii=False) for name, value in facts.items()}
        path.write_bytes(save(state, texts))
    else:
        import torch

        with path.open("wb") as file:
            torch.save({STATE: state, FACTS: dict(facts)}, file)


def _copies(module: nn.Module) -> dict[str, Any]:
    """The state_dict with each tensor copied, since a FlatModel's tensors share one vector."""
    import torch

    return {
        name: one.detach().cpu().clone() if torch.is_tensor(one) else one
        for name, one in module.state_dict().items()
    }


def _write_folder(path: Path, module: Any, facts: Mapping[str, Any]) -> None:
    """Write a Hugging Face network as a folder that `from_pretrained` can load."""
    if not hasattr(module, "save_pretrained"):
        allowed = f"expected a file that ends in {SAFETENSORS} or .pt"
        raise UsageError(
            "-o", str(path), f"{allowed}; only Hugging Face networks can be written as folders"
        )
    if (path / ADAPTER_CONFIG).exists():
        allowed = "expected a folder without an adapter, which would be added to the network"
        raise UsageError("-o", str(path), allowed)
    try:
        module = adapters.merged(module)
    except (NotImplementedError, ValueError) as error:
        allowed = f"expected a file that ends in {SAFETENSORS} or .pt"
        why = f"peft cannot merge this adapter into the weights ({error_text(error)})"
        raise UsageError("-o", str(path), f"{allowed}; {why}") from error
    names = facts.get("classes") or facts.get("targets", ())
    if names and len(names) == getattr(module.config, "num_labels", 0):
        module.config.id2label = dict(enumerate(names))
        module.config.label2id = {name: number for number, name in enumerate(names)}
    module.save_pretrained(path, state_dict=_copies(module))
    (path / f"{FACTS}.json").write_text(json.dumps(dict(facts)), encoding="utf-8")


def check_format(option: str, path: Path) -> None:
    """Raise UsageError if files with this name cannot be read and written."""
    if path.suffix == SAFETENSORS:
        try:
            import safetensors.torch  # noqa: F401
        except ImportError:
            allowed = "this format needs the package safetensors (torch's .pt format does not)"
            raise UsageError(option, str(path), f"{allowed}; {installing('safetensors')}") from None
    elif path.suffix not in TORCH:
        allowed = f"expected a file that ends in {SAFETENSORS}, {' or '.join(TORCH)}"
        raise UsageError(option, str(path), allowed)


def read(option: str, path: Path) -> tuple[dict[str, torch.Tensor], dict[str, Any]]:
    """Read the tensors of a network, and the facts if `write` made the file. Raises UsageError.

    A file in torch's format contains a state_dict, alone or as the entry `state_dict`.
    """
    import torch

    if path.suffix != ".bin":  # Hugging Face's name for torch's format
        check_format(option, path)
    found: Any
    try:
        if path.suffix == SAFETENSORS:
            from safetensors import safe_open
            from safetensors.torch import load

            found = {STATE: load(path.read_bytes())}
            with safe_open(path, "pt") as file:
                texts = file.metadata() or {}
            if _are_facts(texts):
                found[FACTS] = {name: parse_json(text) for name, text in texts.items()}
        else:
            found = torch.load(path, map_location="cpu", weights_only=True)
    except Exception as error:  # the libraries raise many kinds, e.g. for truncated files
        allowed = f"expected a readable file of tensors ({error_text(error)})"
        raise UsageError(option, str(path), allowed) from None
    facts: Any = None
    if isinstance(found, dict) and isinstance(found.get(STATE), dict):
        found, facts = found[STATE], found.get(FACTS)
    tensors = [*found.values()] if isinstance(found, dict) else []
    if not tensors or not all(isinstance(one, torch.Tensor) for one in tensors):
        raise UsageError(option, str(path), "expected a file with the state_dict of a network")
    return found, facts if _are_facts(facts) else {}


def _are_facts(metadata: object) -> bool:
    """Whether the metadata of a file come from `facts_of`, and not from another program."""
    names = {*metadata} if isinstance(metadata, dict) else set()
    return "input_shape" in names and bool(names & {"classes", "targets"})


class Start:
    """The file from which the models of a run start.

    - remark: a sentence for the user if the last layer in the file is for other targets; else ''
    """

    OPTION = "model.start"

    def __init__(self, path: Path):
        self._path, self.remark = path, ""

    @functools.cached_property
    def _content(self) -> tuple[dict[str, torch.Tensor], dict[str, Any]]:
        return read(self.OPTION, self._path)

    @property
    def facts(self) -> dict[str, Any]:
        """The metadata from `healmpi export-model`; empty for other files. Raises UsageError."""
        return self._content[1]

    def has_same_targets(self, data: Dataset) -> bool:
        """Whether the file names the same classes or numbers to predict as the data."""
        here = facts_of(data)
        return all(self.facts.get(what) == here.get(what) for what in ("classes", "targets"))

    def adapt(self, data: Dataset) -> Dataset:
        """Return the data, scaled as they were when the network was trained.

        Raises UsageError if the network was trained on different features or characters.
        """
        if not self.facts:
            return data
        self._check_names("feature", self.facts.get("features", ()), data.features)
        if data.has_characters:
            self._check_names("character", self.facts.get("classes", ()), data.labels)
        if not self.has_same_targets(data):
            self.remark = (
                f"the last layer in {self._path} was trained for different classes or targets"
            )
        shapes = [*data.input_shape], [*data.input_shape[data.may_lack_channel :]]
        # Files of version 0.2 have an empty mean for the words of a table's texts.
        if self.facts.get("mean", []) == [] or self.facts["input_shape"] not in shapes:
            return data
        mean = np.asarray(np.subtract(self.facts["mean"], data.origin), np.float32)
        return replace(data, mean=mean, std=np.asarray(self.facts["std"], np.float32))

    def _check_names(self, what: str, there: Sequence[str], here: Sequence[str]) -> None:
        """Raise UsageError if both the file and the data name their inputs and the names differ."""
        pairs = itertools.zip_longest(there, here) if there and here else ()
        for number, pair in enumerate(pairs, 1):
            if pair[0] != pair[1]:
                old, new = ("missing" if name is None else repr(name) for name in pair)
                allowed = (
                    f"expected a network for the same {what}s in the same order; {what} {number} is "
                    f"{old} in this file and {new} in the data"
                )
                how = "; data.keep and data.drop choose the columns" if what == "feature" else ""
                raise UsageError(self.OPTION, str(self._path), allowed + how)

    def fill(self, module: nn.Module, outputs: int) -> None:
        """Copy the tensors of the file into a network.

        - outputs: number of outputs of the network. If the last layer in the file has a different
          number, the network's last layer keeps its random values

        Raises UsageError if names or shapes differ.
        """
        import torch

        wanted = module.state_dict(keep_vars=True)
        known = self._tensors_for(wanted)
        for name in [*wanted, *known]:
            if name not in known or name not in wanted:
                one, other = ("network", "file") if name in wanted else ("file", "network")
                raise self._refusal(f"the {one} has {name}, the {other} does not")
        others = [name for name, one in wanted.items() if one.shape != known[name].shape]
        for name in others:
            here, there = tuple(wanted[name].shape), tuple(known[name].shape)
            if here[:1] != (outputs,) or here[1:] != there[1:] or len(others) == len(wanted):
                raise self._refusal(
                    f"{name} has the shape {here} in the network and {there} in the file"
                )
        with torch.no_grad():
            for name, one in wanted.items():
                if name not in others:
                    one.copy_(known[name])
        if others:
            count = known[others[0]].shape[0]
            self.remark = (
                f"{' and '.join(others)} start with random values, since the network has {outputs} "
                f"outputs but the one in {self._path} has {count}"
            )

    def _tensors_for(self, wanted: Mapping[str, torch.Tensor]) -> dict[str, torch.Tensor]:
        """The tensors of the file, with the names that they have in a network.

        Safetensors stores a tied weight under only one of its names.
        """
        known = dict(self._content[0])
        names = {unwrapped(name): name for name in wanted}
        renamed = {names.get(unwrapped(name), name): one for name, one in known.items()}
        if len(renamed) == len(known) and not known.keys() <= wanted.keys():
            known = renamed
        first = {id(wanted[name]): name for name in reversed(known) if name in wanted}
        for name, one in wanted.items():
            other = first.get(id(one), name)
            if other != name and not known.setdefault(name, known[other]).equal(known[other]):
                tied = f"{name} and {other} are tied in the network"
                raise self._refusal(f"{tied}, but differ in the file")
        return known

    def _refusal(self, difference: str) -> UsageError:
        allowed = f"expected a file with the tensors of this run's network; {difference}"
        return UsageError(self.OPTION, str(self._path), allowed)
