"""What a Hugging Face network knows and must be told about the pad token."""

import sys
from collections.abc import Sequence
from typing import Any

from healmpi.settings import UsageError, error_text

NO_TOKEN = -1
"""A pad token that matches nothing. Some classifiers read batches only if they have one."""


def network_in(module: Any) -> Any:
    """The outermost network of transformers in a torch module, or itself; None if there is none."""
    library = sys.modules.get("transformers.modeling_utils")
    if library is None:
        return None
    return next((one for one in module.modules() if isinstance(one, library.PreTrainedModel)), None)


def is_network(module: Any) -> bool:
    """Whether a module is a network of transformers, with or without peft around it."""
    inner = module.get_base_model() if hasattr(module, "get_base_model") else module
    return inner is network_in(module)


def configured(network: Any, *roles: str) -> list[int]:
    """The tokens that the configuration names for these roles, such as 'pad' and 'eos'."""
    config, found = network.config.get_text_config(), list[Any]()
    for role in roles:
        value = getattr(config, f"{role}_token_id", None)
        found += value if isinstance(value, list | tuple) else [value]
    return [one for one in found if isinstance(one, int) and one >= 0]


def configure(network: Any, token: int) -> None:
    """Set the pad token of the configuration, which an exported folder then has, too."""
    for config in (network.config, network.config.get_text_config()):
        config.pad_token_id = token


def of_tokenizer(places: Sequence[str]) -> tuple[list[int], list[int]]:
    """The pad token of the first tokenizer in these places, and its tokens that delimit a text.

    - places: folders, or names of models. Nothing is downloaded

    Both lists are empty if there is no tokenizer. Raises UsageError if it cannot be read.
    """
    place = next(filter(_has_tokenizer, filter(None, places)), None)
    if place is None:
        return [], []
    from transformers import AutoTokenizer

    try:
        found = AutoTokenizer.from_pretrained(place, local_files_only=True, trust_remote_code=False)
    except Exception as error:  # the library raises many kinds
        allowed = (
            f"its tokenizer cannot be read for the pad token ({error_text(error)}); save the "
            "attention_mask with the tokens, or set data.pad_token"
        )
        raise UsageError("model.pretrained", place, allowed) from error
    pad, *others = (getattr(found, f"{role}_token_id") for role in ("pad", "bos", "eos", "sep"))
    return [] if pad is None else [pad], [one for one in others if one is not None]


def _has_tokenizer(place: str) -> bool:
    """Without this file, transformers would make up a tokenizer for the model's family."""
    from transformers.utils import cached_file

    try:
        return bool(cached_file(place, "tokenizer_config.json", local_files_only=True))
    except OSError, ValueError:
        return False
