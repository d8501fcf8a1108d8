"""Pretrained Hugging Face language models, fine-tuned in full or in part.

LoRA (Hu et al. 2021) adds the product of two small matrices to the weights of some layers and
trains only these matrices. All other weights are frozen, so they are neither sent nor kept for each
node.
"""

from __future__ import annotations

import contextlib
import fnmatch
import json
import warnings
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.extension import path_of
from healmpi.learning.model import Model, logits_of
from healmpi.settings import Section, UsageError, error_text, installing, option

if TYPE_CHECKING:
    import torch
    from torch import nn

    from healmpi.learning.data import Dataset
    from healmpi.learning.task import Task

ALL, HEAD, LORA = "all", "head", "lora"

WEIGHTS = ("model.safetensors", "pytorch_model.bin")
"""Names of the files with the weights. Large models have an index of several files instead."""

QUERIES_AND_VALUES = {"distilbert": ["q_lin", "v_lin"]}
"""Layers that get LoRA's matrices, for models that the package peft does not know."""


class HuggingFace(Model):
    """A pretrained Hugging Face language model; needs the package transformers."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'huggingface'."""

        title: ClassVar[str] = "model"
        pretrained: str = option(
            "",
            "'huggingface': folder of a model, as written by save_pretrained, or the name of a model on "
            "huggingface.co, which is downloaded once.",
            path=True,
        )
        lora_rank: int = option(
            0,
            "'huggingface': rank of LoRA's matrices. 0: without LoRA.",
            low=0,
            high=100_000,
        )
        trainable: tuple[str, ...] = option(
            (),
            "'huggingface': which parameters are trained: 'all', 'head' (the last layer), 'lora' (LoRA's matrices "
            "and a new last layer), or patterns of parameter names, such as '*.h.5.*'. Empty: 'lora' "
            "if `lora_rank` is set, else 'all'.",
        )

    name: ClassVar[str] = "huggingface"
    reads_tokens: ClassVar[bool] = True
    cost: ClassVar[float] = 40_000.0
    settings: Settings

    def __init__(self, settings: Any):
        super().__init__(settings)
        self._predicts_tokens, self._tokens = False, 1
        """Whether the task is to predict the next token, and the number of tokens in the data."""
        self._has_characters = False

    def files(self) -> tuple[Path, ...]:
        name = self.settings.pretrained
        found = sorted(path_of(name).glob("*")) if name else []
        endings = {Path(one).suffix for one in WEIGHTS}
        return tuple(one for one in found if one.name == "config.json" or one.suffix in endings)

    def notice(self) -> str:
        name = self.settings.pretrained
        if not name or path_of(name).exists() or self._is_cached():
            return ""
        return f"model.pretrained = {name!r} will be downloaded from Hugging Face"

    def expect(self, data: Dataset, task: Task) -> None:
        super().expect(data, task)
        self._predicts_tokens = data.train_y.ndim == 2 and data.train_y.dtype == np.int64
        self._tokens = 1 + max(int(data.train_x.max()), int(data.test_x.max()))
        if self._predicts_tokens:
            self._tokens = max(self._tokens, data.classes)
        self._has_characters = data.has_characters

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        """Load the network. It maps int64 [batch, positions] to logits.

        The logits have the shape [batch, positions, tokens] for next-token prediction, else
        [batch, classes].
        """
        with _quiet():
            network = self._load(classes)
            self._check_size(network.config, input_shape[0])
            if self.settings.lora_rank:
                self._add_lora(network)
        self._freeze(network)
        network.register_forward_hook(logits_of)
        if not self._predicts_tokens:
            _leave_out_padding(network)
        return network

    def _load(self, classes: int) -> Any:
        try:
            import torch
            import transformers
        except ImportError as error:
            allowed = f"this model needs the package transformers; {installing('language')}"
            raise UsageError("model.name", self.name, allowed) from error
        name = self.settings.pretrained
        if not name:
            raise self.settings.refusal("pretrained", "expected the folder or the name of a model")
        kind: Any = transformers.AutoModelForCausalLM
        options: dict[str, Any] = {"dtype": torch.float32}
        if not self._predicts_tokens:
            kind = transformers.AutoModelForSequenceClassification
            options |= {"num_labels": classes, "ignore_mismatched_sizes": True}
        path = path_of(name)
        here = path.exists()
        place, is_here = str(path) if here else name, here or self._is_cached()
        try:
            return kind.from_pretrained(place, local_files_only=is_here, **options)
        except Exception as error:  # the library raises many kinds
            allowed = "expected the folder of a model"
            allowed = allowed if here else "expected a folder, or a model that can be downloaded"
            raise self.settings.refusal("pretrained", f"{allowed} ({error_text(error)})") from error

    def _is_cached(self) -> bool:
        """Whether an earlier run or another program has downloaded the model."""
        try:
            from huggingface_hub import try_to_load_from_cache
            from huggingface_hub.errors import HFValidationError
        except ImportError:
            return True  # `build` reports what is missing

        def place(file: str) -> str:
            found = try_to_load_from_cache(self.settings.pretrained, file)
            return found if isinstance(found, str) else ""

        try:
            for name in WEIGHTS:
                if place(name):
                    return True
                if index := place(f"{name}.index.json"):
                    parts = json.loads(Path(index).read_bytes())["weight_map"].values()
                    return all(map(place, {*parts}))
        except HFValidationError:
            return True  # not a valid model name, so do not try to download it
        return False

    def _check_size(self, config: Any, positions: int) -> None:
        longest = getattr(config, "max_position_embeddings", None) or positions
        if positions > longest:
            allowed = f"the samples have {positions} tokens, but this model reads at most {longest}"
            raise self.settings.refusal("pretrained", allowed)
        if self._tokens > config.vocab_size:
            allowed = (
                f"expected a model with at least {self._tokens} different tokens, as in the data"
            )
            has = f"this one has {config.vocab_size}"
            raise self.settings.refusal("pretrained", f"{allowed}; {has}")

        if self._has_characters and self._tokens != config.vocab_size:
            allowed = (
                f"the model has {config.vocab_size} different tokens, but the text has {self._tokens} different "
                f"characters; set it to the tokenizer of model.pretrained, usually {self.settings.pretrained!r}"
            )
            raise UsageError("data.tokenizer", "", allowed)

    def _add_lora(self, network: Any) -> None:
        try:
            from peft import LoraConfig, inject_adapter_in_model
            from peft.utils import TRANSFORMERS_MODELS_TO_LORA_TARGET_MODULES_MAPPING as USUAL
        except ImportError as error:
            allowed = f"a value above 0 needs the package peft; {installing('language')}"
            raise self.settings.refusal("lora_rank", allowed) from error
        rank, head = self.settings.lora_rank, _head(network, dict(network.named_parameters()))
        usual: Mapping[str, Any] = USUAL | QUERIES_AND_VALUES
        config = LoraConfig(
            r=rank,
            lora_alpha=2 * rank,
            target_modules=usual.get(network.config.model_type, "all-linear"),
            exclude_modules=[name.rpartition(".")[0] for name in head],
        )
        inject_adapter_in_model(config, network)

    def _freeze(self, network: Any) -> None:
        """Freeze everything but `trainable`."""
        wanted = self.settings.trainable or (LORA if self.settings.lora_rank else ALL,)
        if LORA in wanted and not self.settings.lora_rank:
            raise self.settings.refusal("trainable", "'lora' needs a model.lora_rank above 0")
        parameters = dict(network.named_parameters())
        lora = {name for name in parameters if ".lora_" in name}
        head = _head(network, parameters)
        groups = {ALL: {*parameters}, HEAD: head}
        groups[LORA] = lora if self._predicts_tokens else lora | head
        trained: set[str] = set()
        for one in wanted:
            found = groups[one] if one in groups else {*fnmatch.filter(parameters, one)}
            if not found:
                allowed = (
                    "expected 'all', 'head', 'lora' or patterns of parameter names, such as "
                    f"{next(iter(parameters))!r}; no name matches {one!r}"
                )
                raise self.settings.refusal("trainable", allowed)
            trained |= found
        for name, parameter in parameters.items():
            parameter.requires_grad_(name in trained)


def _head(network: Any, parameters: dict[str, torch.nn.Parameter]) -> set[str]:
    """Names of the parameters of the last layers.

    In many language models they are tied to the token embeddings.
    """
    output = network.get_output_embeddings()
    if output is not None:
        own = {id(one) for one in output.parameters()}
        return {name for name, one in parameters.items() if id(one) in own}
    return {name for name in parameters if not name.startswith(f"{network.base_model_prefix}.")}


def _leave_out_padding(network: Any) -> None:
    """Make a classifier ignore positions with the padding token."""
    config = network.config
    if config.pad_token_id is None:
        # Models that read from left to right use the last position before the padding.
        end = config.eos_token_id
        config.pad_token_id = end if isinstance(end, int) else -1
    padding = config.pad_token_id

    def add_mask(module: nn.Module, inputs: tuple[Any, ...], named: dict[str, Any]) -> Any:
        return inputs, {"attention_mask": (inputs[0] != padding).long()} | named

    network.register_forward_pre_hook(add_mask, with_kwargs=True)


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Context manager: suppress the progress bars and warnings of the libraries."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            from transformers.utils import logging
        except ImportError:
            yield
            return
        level = logging.get_verbosity()
        logging.set_verbosity_error()
        logging.disable_progress_bar()
        try:
            yield
        finally:
            logging.set_verbosity(level)
