"""Pretrained Hugging Face language models, fine-tuned in full or in part.

Weights that are not trained are frozen, so they are neither sent nor kept for each node.
"""

from __future__ import annotations

import contextlib
import fnmatch
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.datasets.padding import NOT_IN_LAZY_TOKENS
from healmpi.datasets.pretrained_folders import ADAPTER_CONFIG, Folder
from healmpi.learning.model import Model, logits_of
from healmpi.learning.models.huggingface import adapters, limits, pretrained
from healmpi.settings import Section, UsageError, error_text, installing, option

if TYPE_CHECKING:
    import torch
    from torch import nn

    from healmpi.datasets.data import Dataset
    from healmpi.learning.task import Task

ALL, HEAD, LORA = "all", "head", "lora"


class HuggingFace(Model):
    """A pretrained Hugging Face language model; needs the package transformers."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'huggingface'."""

        title: ClassVar[str] = "model"
        pretrained: str = option(
            "",
            "'huggingface': folder of a model or of a peft adapter, as written by save_pretrained, or "
            "its name on huggingface.co, from where it is downloaded once.",
            path=True,
        )
        lora_rank: int = option(
            0,
            "'huggingface': rank of LoRA's matrices. 0: none are added. An adapter in `pretrained` "
            "keeps its own rank.",
            low=0,
            high=100_000,
        )
        trainable: tuple[str, ...] = option(
            (),
            "'huggingface': which parameters are trained: 'all', 'head' (the last layer), 'lora' (LoRA's matrices "
            "or the adapter, and a classifier's last layer), or patterns of parameter names, such as '*.h.5.*'. Empty: 'lora' "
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
        self._folder = Folder.named(settings.pretrained)
        self._base = self._folder.base()
        # The samples, until a network has been tried on them. A rank must not keep them all.
        self._data: Dataset | None = None
        self._labels: tuple[str, ...] = ()
        self.is_assembled = False
        """Whether the network has an adapter of its folder, or weights that were rearranged."""
        self.is_strict = True
        """Whether a folder is refused if its weights do not fit its configuration."""

    @property
    def trains_pretrained(self) -> bool:
        return not {*self._trainable} <= {LORA, HEAD}

    @property
    def _trainable(self) -> tuple[str, ...]:
        return self.settings.trainable or (LORA if self.settings.lora_rank else ALL,)

    def files(self) -> tuple[Path, ...]:
        return self._folder.files()

    def base_files(self) -> tuple[Path, ...]:
        if self._base is None or not self._folder.is_local:
            return ()
        others = () if self._base == self._folder else self._base.files()
        return (Path(self._folder.place, ADAPTER_CONFIG), *others)

    def notice(self) -> str:
        named = f"model.pretrained = {self.settings.pretrained!r}"
        if self._folder.is_missing():
            return f"{named} will be downloaded from Hugging Face, with its base if it has one"
        if self._base is not None and self._base.is_missing():
            return (
                f"{self._base.place!r}, the base of {named}, will be downloaded from Hugging Face"
            )
        return ""

    def expect(self, data: Dataset, task: Task) -> None:
        super().expect(data, task)
        if data.may_vary:
            raise self.refusal(NOT_IN_LAZY_TOKENS)
        self._predicts_tokens = data.train_y.ndim == 2 and data.train_y.dtype == np.int64
        parts: tuple[Any, ...] = data.train_x, data.test_x
        self._tokens = 1 + max(int(x.max(initial=0)) for x in parts)
        if self._predicts_tokens:
            self._tokens = max(self._tokens, data.classes)
        self._has_characters, self._labels, self._data = data.has_characters, data.labels, data

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        """Load the network. It maps int64 [batch, positions] to logits.

        The logits have the shape [batch, positions, tokens] for next-token prediction, else
        [batch, classes].
        """
        with _quiet():
            loaded = self._load(classes)
            network = loaded.network
            self._check_tokens(network.config.get_text_config())
            if self._data is not None and (why := limits.too_long(network, self._data)):
                raise self.settings.refusal("pretrained", why)
            if self.settings.lora_rank and not loaded.adapter:
                self._add_lora(network)
            self._freeze(network, loaded.adapter)
            self.is_assembled = bool(loaded.adapter) or loaded.is_rearranged
            self.remarks = self._remarks(loaded, classes)
            network.register_forward_hook(logits_of)
            if self._data is not None and (why := limits.failure(network, self._data)):
                raise self.settings.refusal("pretrained", why)
        self._data = None
        return network

    def _load(self, classes: int) -> pretrained.Loaded:
        try:
            import transformers  # noqa: F401
        except ImportError as error:
            allowed = f"this model needs the package transformers; {installing('language')}"
            raise UsageError("model.name", self.name, allowed) from error
        if not self.settings.pretrained:
            raise self.settings.refusal("pretrained", "expected the folder or the name of a model")
        outputs = None if self._predicts_tokens else classes
        names = self._labels
        whole = self.is_strict and self.start is None  # model.start replaces all weights
        try:
            loaded = pretrained.load(self._folder, self._base, outputs, names, whole)
        except pretrained.Unusable as error:
            raise self.settings.refusal("pretrained", str(error)) from error
        except Exception as error:  # the libraries raise many kinds
            allowed = "expected a folder, or a model that can be downloaded"
            if self._folder.is_local:
                allowed = "expected the folder of a model"
            if self._base is not None:
                allowed = f"expected an adapter that can be loaded into {self._base.place!r}"
            raise self.settings.refusal("pretrained", f"{allowed} ({error_text(error)})") from error
        rank = self._folder.table(ADAPTER_CONFIG).get("r", 0)
        if loaded.adapter and self.settings.lora_rank not in (0, rank):
            allowed = f"expected {rank}, as in the adapter of model.pretrained"
            raise self.settings.refusal("lora_rank", allowed)
        return loaded

    def _remarks(self, loaded: pretrained.Loaded, classes: int) -> tuple[str, ...]:
        found = [*loaded.remarks]
        if loaded.new and self.start is None:
            why = "model.pretrained has none for them"
            if loaded.labels:
                why = f"the head of model.pretrained has {loaded.labels} outputs, not {classes}"
            named = loaded.network.named_parameters()
            trained = {adapters.plain_name(name) for name, one in named if one.requires_grad}
            fixed = loaded.new - trained
            never = (
                f"; model.trainable does not include {pretrained.listed(fixed)}" if fixed else ""
            )
            found.append(f"{pretrained.listed(loaded.new)} start with random values: {why}{never}")
        if loaded.adapter and not (self.settings.trainable or self.settings.lora_rank):
            found.append(
                "all weights are trained; model.trainable = ['lora'] trains only the adapter"
            )
        return tuple(found)

    def _check_tokens(self, config: Any) -> None:
        if not hasattr(config, "vocab_size"):
            return  # it reads Unicode characters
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
        head = _head(network, dict(network.named_parameters()))
        try:
            adapters.add_lora(network, self.settings.lora_rank, head)
        except ImportError as error:
            allowed = f"a value above 0 needs the package peft; {installing('language')}"
            raise self.settings.refusal("lora_rank", allowed) from error
        except ValueError as error:
            allowed = (
                "expected 0, or an adapter with your choice of layers in model.pretrained; peft "
                f"cannot choose them for this model ({error_text(error)})"
            )
            raise self.settings.refusal("lora_rank", allowed) from error

    def _freeze(self, network: Any, adapter: set[str]) -> None:
        """Freeze everything but `trainable`.

        - adapter: names of the parameters of the folder's adapter
        """
        wanted = self._trainable
        if LORA in wanted and not (self.settings.lora_rank or adapter):
            allowed = "'lora' needs a model.lora_rank above 0, or an adapter in model.pretrained"
            raise self.settings.refusal("trainable", allowed)
        parameters = dict(network.named_parameters())
        lora = adapter or {name for name in parameters if ".lora_" in name}
        head = _head(network, parameters)
        groups = {ALL: {*parameters}, HEAD: head}
        used = {name for name in head if adapters.REPLACED not in name}
        groups[LORA] = lora if self._predicts_tokens else lora | used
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
