"""Loads a pretrained Hugging Face network, so that it is the one in its folder.

Transformers gives random values to every weight that it cannot load, and only logs it. Here such a
weight is an error, unless it belongs to a new head. No code is fetched, or taken from the folder.
"""

import contextlib
import os
import re
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from healmpi.datasets.pretrained_folders import (
    ADAPTER_CONFIG,
    ADAPTER_WEIGHTS,
    CONFIG,
    Folder,
)
from healmpi.learning.models.files import unwrapped
from healmpi.learning.models.huggingface import adapters

BUILT_IN = {
    "_attn_implementation": ("eager", "sdpa"),
    "_experts_implementation": ("eager", "batched_mm", "grouped_mm"),
}
"""Implementations that config.json may choose. Others are kernels, which would be downloaded."""

FETCH_KERNELS = ("mra", "rwkv", "yoso")
"""Types of models that download a kernel on a machine with a GPU, whatever their options are."""

DEQUANTIZED = ("fp8", "mxfp4")
"""Quantized formats that transformers can convert to float32 by itself."""

ENVIRONMENT = {"USE_HUB_KERNELS": "NO", "DISABLE_SAFETENSORS_CONVERSION": "1"}
"""Without the second variable, transformers asks a service to convert a model's .bin file."""

CONSTANTS = re.compile(
    r"(masked_bias|(attn|attention)\.bias|causal_mask|inv_freq|_ids|embed_positions\.\w+)$"
)
"""Tensors that earlier versions of transformers saved, and that networks now compute."""


class Unusable(Exception):
    """The folder cannot be used. The message says what is expected instead."""


@dataclass
class Loaded:
    """A network, and what its folder did not provide.

    - new: names of the parameters that have random values
    - labels: number of outputs of the folder's head if it was replaced; else 0
    - adapter: names of the parameters that the folder's adapter trains
    - remarks: sentences for the user
    - is_rearranged: whether weights were renamed, or outputs put into another order
    """

    network: Any
    new: set[str]
    labels: int = 0
    adapter: set[str] = field(default_factory=set)
    remarks: list[str] = field(default_factory=list)
    is_rearranged: bool = False


def load(
    folder: Folder, base: Folder | None, classes: int | None, names: Sequence[str], whole: bool
) -> Loaded:
    """Load a network with its adapter. Raises Unusable, and whatever the libraries raise.

    - base: the model of the folder's adapter, if that is known before anything is downloaded
    - classes: number of outputs of a classifier; None: predict the next token
    - names: of these outputs; may be empty
    - whole: whether the folder must provide all weights but those of the head
    """
    with _environment():
        if folder.fetch(ADAPTER_CONFIG):
            folder.fetch(*ADAPTER_WEIGHTS)
        base = base or folder.base()
        if base is not None:
            _check_base(folder, base)
        loaded = _load_base(base or folder, classes, whole)
        last = _last_layer(loaded.network, classes)
        if base is not None:
            _load_adapter(folder, loaded, classes)
    if last and f"{last}.weight" not in loaded.new:
        described = folder if folder.find(CONFIG) else base or folder
        _order_outputs(loaded, last, described.table(CONFIG).get("id2label") or {}, names)
    return loaded


def _check_base(folder: Folder, base: Folder) -> None:
    named = f"base_model_name_or_path in its {ADAPTER_CONFIG}"
    if not (base.is_local or base.is_missing() or base.weights()):
        raise Unusable(f"expected {named} to be a folder or a model's name; it is {base.place!r}")
    if base != folder and base.fetch(ADAPTER_CONFIG):
        raise Unusable(f"expected {named} to be a whole model; {base.place!r} has an adapter, too")
    if not folder.weights(ADAPTER_WEIGHTS):
        raise Unusable(f"expected {' or '.join(ADAPTER_WEIGHTS)} beside its {ADAPTER_CONFIG}")


def _load_base(folder: Folder, classes: int | None, whole: bool) -> Loaded:
    import torch
    import transformers

    kind: Any = transformers.AutoModelForSequenceClassification
    if classes is None:
        kind = transformers.AutoModelForCausalLM
    cached = {"local_files_only": not folder.is_missing()}
    options: dict[str, Any] = {"dtype": torch.float32, "use_kernels": False}
    options |= {"ignore_mismatched_sizes": True, "output_loading_info": True}
    options |= {"trust_remote_code": False}
    config = _config(folder, classes)
    with _without_adapter(folder) as place:
        network, info = kind.from_pretrained(
            place, config=config, adapter_kwargs=cached, **cached, **options
        )
    if is_wrapped := any(unwrapped(name) != name for name in info["unexpected_keys"]):
        tensors = {unwrapped(name): one for name, one in folder.tensors().items()}
        kind, config, network = type(network), network.config, None
        network, info = kind.from_pretrained(None, config=config, state_dict=tensors, **options)
    network.name_or_path = network.config.name_or_path = folder.place
    loaded = Loaded(network, set(), is_rearranged=is_wrapped)
    _account(loaded, info, classes, CONFIG, whole)
    if getattr(config, "auto_map", None):
        loaded.remarks.append(
            f"the code that comes with {folder.place} is not run; the network is "
            f"{type(network).__name__} of transformers"
        )
    return loaded


def _config(folder: Folder, classes: int | None) -> Any:
    """The configuration, without what would fetch code or is about an earlier task."""
    import torch
    import transformers
    from transformers.utils import is_kernels_available

    folder.fetch(CONFIG)
    table = folder.table(CONFIG)
    family = table.get("model_type")
    if table.get("auto_map") and family not in transformers.CONFIG_MAPPING:
        raise Unusable(
            f"expected a type of model that transformers has; {family!r} comes with its own code, "
            "which healmpi runs only if your model.factory loads it"
        )
    if family in FETCH_KERNELS and torch.cuda.is_available() and is_kernels_available():
        raise Unusable(
            f"on a machine with a GPU, a model of type {family!r} downloads code; hide the GPU "
            "with CUDA_VISIBLE_DEVICES=''"
        )
    options: dict[str, Any] = {"local_files_only": not folder.is_missing()}
    options |= {"trust_remote_code": False, "dtype": torch.float32, "problem_type": None}
    options |= {} if classes is None else {"num_labels": classes}
    config = transformers.AutoConfig.from_pretrained(folder.place, **options)
    for part in _parts(config):
        part.return_dict = True
        if hasattr(part, "rescale_every"):
            # For half precision, RWKV would scale its weights in place before an evaluation.
            part.rescale_every = 0
        for name, allowed in BUILT_IN.items():
            if getattr(part, name) not in (None, *allowed):
                setattr(part, name, None)
        if quantization := getattr(part, "quantization_config", None):
            method = quantization.get("quant_method", "bitsandbytes")
            if method not in DEQUANTIZED:
                raise Unusable(
                    f"expected weights that can be trained in float32; these are quantized with "
                    f"{method}, so use the model that they were made from"
                )
            quantization["dequantize"] = True
    return config


def _parts(config: Any) -> Iterator[Any]:
    """A configuration and all that are nested in it."""
    yield config
    for name in config.sub_configs:
        if (part := getattr(config, name, None)) is not None:
            yield from _parts(part)


def _load_adapter(folder: Folder, loaded: Loaded, classes: int | None) -> None:
    from peft import PeftConfig

    network, tensors = loaded.network, folder.tensors(ADAPTER_WEIGHTS)
    config: Any = PeftConfig.from_pretrained(str(folder.weights(ADAPTER_WEIGHTS)[0].parent))
    # Peft saves the magnitudes of DoRA under a shorter name than transformers expects.
    tensors = {
        re.sub(r"(magnitude_vector)$", r"\1.weight", name): tensors[name] for name in tensors
    }
    # save_pretrained undoes these renamings, so they must stay those of the base model.
    renamings = network._weight_conversions
    info = network.load_adapter(
        peft_config=config,
        adapter_state_dict=tensors,
        is_trainable=True,
        ignore_mismatched_sizes=True,
    ).to_dict()
    network._weight_conversions = renamings
    # The adapter may bring the head that its base model lacks.
    loaded.new -= {*map(unwrapped, tensors)} - {*info["unexpected_keys"]}
    loaded.labels = loaded.labels if loaded.new else 0
    _account(loaded, info, classes, ADAPTER_CONFIG, whole=True)
    has_biases = getattr(config, "bias", "none") != "none"
    for name, one in network.named_parameters():
        is_own = "default" in name.split(".") or (has_biases and name.endswith(".bias"))
        if is_own and one.requires_grad:
            loaded.adapter.add(name)


def _account(
    loaded: Loaded, info: Mapping[str, Any], classes: int | None, file: str, whole: bool
) -> None:
    """Record the new head. Raises Unusable for any other weight that transformers did not load.

    - info: the loading info of transformers
    - file: the one that describes these weights
    """
    network, expected = loaded.network, f"expected the weights that its {file} describes"
    body = _body(network)
    for name, there, here in sorted(info["mismatched_keys"]):
        there, here = tuple(there), tuple(here)
        if not name.startswith(body) and here[:1] == (classes,) and here[1:] == there[1:]:
            loaded.new.add(adapters.plain_name(name))
            loaded.labels = there[0]
        elif whole:
            name = adapters.plain_name(name)
            raise Unusable(f"{expected}; {name} has the shape {there} instead of {here}")
    missing, unused = {*info["missing_keys"]}, {*info["unexpected_keys"]}
    lacking = {name for name in missing if name.startswith(body) and ".pooler." not in name}
    if lacking and whole:
        others = f", and has {listed(unused)} instead" if unused else ""
        raise Unusable(f"{expected}; it lacks {listed(lacking)}{others}")
    loaded.new |= {*map(adapters.plain_name, missing)}
    # The head for another task may be left over, but no piece of a part that the network has.
    parts = {name.partition(".")[0] for name in network.base_model.state_dict()} - {"pooler"}
    surplus = {
        name
        for name in unused
        if name.removeprefix(body).partition(".")[0] in parts and not CONSTANTS.search(name)
    }
    if surplus and whole:
        raise Unusable(f"{expected}; the network has no place for {listed(surplus)}")


def _body(network: Any) -> str:
    """The start of the names of all tensors but those of the head."""
    return "" if network.base_model is network else f"{network.base_model_prefix}."


def _last_layer(network: Any, classes: int | None) -> str:
    """The name of a classifier's last layer; '' if there is none."""
    found = [
        name
        for name, layer in network.named_modules()
        if not name.startswith(_body(network)) and getattr(layer, "out_features", 0) == classes
    ]
    return found[-1] if found else ""


def _order_outputs(
    loaded: Loaded, last: str, id2label: Mapping[str, Any], names: Sequence[str]
) -> None:
    """Give the outputs of a trained head the order of the data's classes, if both have names."""
    import torch

    known = [str(id2label.get(str(number))) for number in range(len(id2label))]
    if len(known) != len(names) or known == [f"LABEL_{one}" for one in range(len(known))]:
        return
    there, here = ([one.casefold() for one in both] for both in (known, names))
    if there == here:
        return
    if sorted(there) != sorted(here) or len({*here}) < len(here):
        if here != [*map(str, range(len(here)))]:
            pairs = (f"{old!r} for {new!r}" for old, new in zip(known, names, strict=True))
            loaded.remarks.append(
                f"the head of model.pretrained was trained for other classes; it starts with its "
                f"output {listed([*pairs])}"
            )
        return
    order, loaded.is_rearranged = [there.index(one) for one in here], True
    with torch.no_grad():
        for name, one in loaded.network.get_submodule(last).named_parameters():
            if one.shape[:1] == (len(order),) and "lora_A" not in name:
                one.copy_(one[order])


def listed(names: Collection[str]) -> str:
    """The first few names in alphabetical order, for a sentence."""
    first = sorted(names)[: 4 if len(names) == 4 else 3]
    more = len(names) - len(first)
    *others, last = [*first, f"{more} more"] if more else first
    return f"{', '.join(others)} and {last}" if others else last


@contextlib.contextmanager
def _without_adapter(folder: Folder) -> Iterator[str]:
    """Context manager: the place of the model alone.

    If transformers finds an adapter there, it reports nothing about the model's own weights.
    """
    if not folder.find(ADAPTER_CONFIG):
        yield folder.place
        return
    with tempfile.TemporaryDirectory() as place:
        for path in Path(folder.place).absolute().iterdir():
            if path.name != ADAPTER_CONFIG:
                Path(place, path.name).symlink_to(path)
        yield place


@contextlib.contextmanager
def _environment() -> Iterator[None]:
    before = {name: os.environ[name] for name in ENVIRONMENT if name in os.environ}
    os.environ.update(ENVIRONMENT)
    try:
        yield
    finally:
        for name in ENVIRONMENT:
            del os.environ[name]
        os.environ.update(before)
