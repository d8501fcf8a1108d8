"""Checks before a run that a Hugging Face network can read the samples.

Families state their limits in different ways, or not at all. So the network also reads a sample.
"""

from typing import Any

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import gathered
from healmpi.plugins import global_generators
from healmpi.settings import error_text

POSITIONS = ("max_position_embeddings", "max_seq_len", "max_target_positions")
"""Names of the limit in configurations. Transformers maps other names to the first."""


def too_long(network: Any, data: Dataset) -> str:
    """Why the samples are too long for the network; '' if they are not."""
    config, positions = network.config.get_text_config(), data.input_shape[0]
    stated = (getattr(config, name, None) for name in POSITIONS)
    longest = next((one for one in stated if isinstance(one, int) and one > 0), positions)
    table = getattr(getattr(network.base_model, "embeddings", None), "position_embeddings", None)
    if (padding := getattr(table, "padding_idx", None)) is not None:
        # RoBERTa and its relatives count from the pad token's number on, and skip the padding.
        used = positions - int(_counts(data, padding).min())
        if used > longest - padding - 1 or positions > longest:
            longest -= padding + 1
    if positions > longest:
        way = f"; set data.context = {longest}" if "context" in data.encoding else ""
        return f"the samples have {positions} tokens, but this model reads at most {longest}{way}"
    return ""


def failure(network: Any, data: Dataset) -> str:
    """Why the network fails on the samples; '' if it does not."""
    import torch

    config = network.config
    end = getattr(config, "eos_token_id", None)
    if config.is_encoder_decoder and isinstance(end, int):
        # The classifiers of T5 and BART read their output at this token.
        counts = _counts(data, end)
        if not 0 < counts.min() == counts.max():
            return (
                f"this model needs its end token, {end}, in each sample, and equally often; "
                f"the samples have it {counts.min()} to {counts.max()} times"
            )
    try:
        with torch.no_grad(), global_generators.isolated():
            network(torch.tensor(data.train_x[:1]))
    except Exception as error:  # networks raise many kinds
        return f"expected a model that can read these samples ({error_text(error)})"
    return ""


def _counts(data: Dataset, token: int) -> np.ndarray:
    """How often each sample has a token."""
    parts = data.train_x, data.test_x
    return np.concatenate([gathered(lambda rows: (rows == token).sum(axis=1), x) for x in parts])
