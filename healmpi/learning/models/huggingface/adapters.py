"""Adds LoRA to a Hugging Face network, and merges the adapters of the package peft into it.

LoRA (Hu et al. 2021) adds the product of two small matrices to the weights of some layers and
trains only these matrices.
"""

import re
from collections.abc import Collection, Mapping
from typing import Any

TARGETS = {
    "distilbert": ["q_lin", "v_lin"],
    # Mamba uses the weights of its other layers without calling them.
    **{name: ["in_proj"] for name in ("mamba", "mamba2", "falcon_mamba")},
}
"""Layers that get LoRA's matrices, for models that the package peft does not know."""

REPLACED = ".original_module."
"""Occurs in the names of parameters of which an adapter has its own copy."""


def add_lora(network: Any, rank: int, head: Collection[str]) -> None:
    """Add new matrices to the usual layers.

    - head: names of parameters whose layers get none
    """
    from peft import LoraConfig, inject_adapter_in_model
    from peft.utils import TRANSFORMERS_MODELS_TO_LORA_TARGET_MODULES_MAPPING as USUAL

    usual: Mapping[str, Any] = TARGETS | USUAL
    config = LoraConfig(
        r=rank,
        lora_alpha=2 * rank,
        target_modules=usual.get(network.config.model_type, "all-linear"),
        exclude_modules=[name.rpartition(".")[0] for name in head],
    )
    inject_adapter_in_model(config, network)


def plain_name(name: str) -> str:
    """The name that a parameter has in files, without what peft inserts."""
    return re.sub(r"\.(modules_to_save|original_module|base_layer|default)\b", "", name)


def lent(network: Any) -> set[int]:
    """The ids of parameters that peft swaps out during each call, as for a mixture of experts.

    Torch counts this as a change, although their values stay.
    """
    layers = (one for one in network.modules() if type(one).__name__ == "ParamWrapper")
    return {id(one.get_param()) for one in layers}


def merged(network: Any) -> Any:
    """The network with its adapter in its weights, so that it needs no peft.

    The given network is changed.
    """
    import torch

    if hasattr(network, "merge_and_unload"):
        network = network.get_base_model()
    for name, layer in _adapted(network):
        # An adapter changes one layer, but not those whose weight is tied to it.
        for part in layer.modules():
            if isinstance(part._parameters.get("weight"), torch.nn.Parameter):
                part.weight = torch.nn.Parameter(part.weight.detach().clone())
        if hasattr(layer, "unload_and_optionally_merge_module"):
            plain = layer.unload_and_optionally_merge_module(True, False, None)
        else:
            layer.merge()
            plain = layer.get_base_layer()
        network.set_submodule(name, plain)
    # Otherwise save_pretrained would look for the adapter, and write nothing else.
    network._hf_peft_config_loaded = False
    output = network.get_output_embeddings()
    if output is not None and not torch.equal(output.weight, network.get_input_embeddings().weight):
        network.config.tie_word_embeddings = False
        network.config.get_text_config().tie_word_embeddings = False
    return network


def _adapted(module: Any, prefix: str = "") -> list[tuple[str, Any]]:
    """The outermost layers of peft, with their names."""
    found = []
    for name, layer in module.named_children():
        if hasattr(layer, "get_base_layer") or hasattr(layer, "unload_and_optionally_merge_module"):
            found.append((prefix + name, layer))
        else:
            found += _adapted(layer, f"{prefix}{name}.")
    return found
