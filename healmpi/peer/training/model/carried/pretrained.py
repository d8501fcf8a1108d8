"""The configuration of a Hugging Face model, with which a checkpoint becomes a folder for it."""

import contextlib
import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch

CONFIG = "config.json"
ADAPTER_CONFIG = "adapter_config.json"

WEIGHTS_OF = {CONFIG: "model.safetensors", ADAPTER_CONFIG: "adapter_model.safetensors"}

ADAPTER_NAME = re.compile(r"\.modules_to_save\.[^.]+|(\.lora_\w+)\.[^.]+")
"""What peft leaves out of a tensor's name when it saves, except for the group."""


def configs_of(module: Any) -> dict[str, str]:
    """The text of its file by name, for a model of transformers or one with a LoRA adapter."""
    # Any model may have attributes of these names.
    with contextlib.suppress(AttributeError, TypeError, ValueError):
        if not hasattr(module, "peft_config"):
            return {CONFIG: module.config.to_json_string()}
        (adapter,) = module.peft_config.values()
        if adapter.peft_type == "LORA" and hasattr(module, "get_base_model"):
            return {ADAPTER_CONFIG: json.dumps(adapter.to_dict(), indent=2, default=sorted)}
    return {}


def write_folder(folder: Path, configs: Mapping[str, str], tensors: Mapping[str, Any]) -> None:
    """Write what `from_pretrained` reads. configs: with one of the names in WEIGHTS_OF."""
    from safetensors.torch import save

    name = ADAPTER_CONFIG if ADAPTER_CONFIG in configs else CONFIG
    if name == ADAPTER_CONFIG:
        tensors = {ADAPTER_NAME.sub(r"\1", key): tensor for key, tensor in tensors.items()}
    copies = {key: torch.clone(tensor) for key, tensor in tensors.items()}  # they share a vector
    folder.mkdir(exist_ok=True)
    (folder / WEIGHTS_OF[name]).write_bytes(save(copies, {"format": "pt"}))
    (folder / name).write_text(configs[name], encoding="utf-8")
