"""Gives a network for texts its whole input: tokens, attention mask, token types and positions.

Learners move samples as one array. So the extras that a network takes are stacked behind the
tokens, [samples, 1 + extras, positions], and a hook of the network passes them on by name.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn

from healmpi.learning import padding, uncorrected_data
from healmpi.learning.data import MASK, POSITIONS, TYPES, Dataset
from healmpi.learning.model import Model, arguments_of
from healmpi.learning.models.huggingface import pad_tokens
from healmpi.learning.targets import IGNORED
from healmpi.plugins.finding import path_of


class _Texts(NamedTuple):
    """Training and test samples together.

    - real: bool [samples, positions], false at the padding
    - extras: the extras besides the mask
    """

    tokens: np.ndarray
    targets: np.ndarray
    real: np.ndarray
    extras: dict[str, np.ndarray]


def check_lazy_tokens(model: Model, module: nn.Module) -> None:
    """Raise UsageError unless a network can take lazy tokens as they are, without `Inputs`."""
    if pad_tokens.network_in(module) is not None or MASK in arguments_of(module):
        raise model.refusal(padding.NOT_IN_LAZY_TOKENS)


class Inputs:
    """What the networks of a run get.

    - data: the data set for the learner: its samples are stacked, and padding is no target
    - remarks: sentences for the user
    """

    def __init__(self, data: Dataset, model: Model, module: nn.Module, uses_vmap: bool):
        """Fit a data set of texts to a new network. Raises UsageError."""
        self._uses_vmap = uses_vmap
        self.remarks: list[str] = []
        self._model, self._by_position = model, data.has_position_targets
        self._is_network = pad_tokens.is_network(module)
        network = pad_tokens.network_in(module)
        texts, self._pad = self._with_padding(data, network)
        if self._is_network and model.name and not self._by_position:
            texts = _with_end_as_padding(network, texts)
        if self._is_network:
            self._pad = self._pad_of(network, texts)
            texts = texts._replace(tokens=np.where(texts.real, texts.tokens, self._pad))
            self._check_sizes(network.config.get_text_config(), texts)
        # A custom network may rely on the side that its author has padded.
        if (self._is_network or model.reads_tokens) and not texts.real.all():
            texts = self._moved(texts, network)
        extras = self._taken(module, texts, data)
        self._names = tuple(extras)
        x = np.stack([texts.tokens, *extras.values()], axis=1) if extras else texts.tokens
        count, augment = len(data.train_y), data.augment
        parts = np.split(texts.targets, [count]) if self._by_position else []
        if any((part == IGNORED).all() for part in parts):
            raise model.refusal("expected training and test samples with a target besides padding")
        self.data = replace(
            data,
            train_x=x[:count],
            train_y=texts.targets[:count],
            test_x=x[count:],
            test_y=texts.targets[count:],
            train_extras={},
            test_extras={},
            augment=functools.partial(self._augmented, augment) if augment and extras else augment,
        )

    def connect(self, module: nn.Module) -> None:
        """Make a new network accept the samples of `data`."""
        # A network that predicts tokens needs no pad token.
        if self._is_network and not (self._by_position and self._pad == pad_tokens.NO_TOKEN):
            pad_tokens.configure(pad_tokens.network_in(module), self._pad)
        if self._is_network and self._uses_vmap and MASK in self._names:
            # The other kinds of attention branch on the values of the mask, which vmap cannot do.
            pad_tokens.network_in(module).set_attn_implementation("eager")
        if self._names:
            hook = functools.partial(_by_name, self._names, self._pad)
            module.register_forward_pre_hook(hook, with_kwargs=True, prepend=True)

    # Find the padding.

    def _with_padding(self, data: Dataset, network: Any) -> tuple[_Texts, int]:
        """The texts with their padding marked, and the pad token or NO_TOKEN."""
        tokens = np.concatenate([data.train_x[:], data.test_x[:]])
        targets = np.concatenate([data.train_y, data.test_y])
        extras = {
            name: np.concatenate([one, data.test_extras[name]])
            for name, one in data.train_extras.items()
        }
        if MASK in extras:
            real = extras.pop(MASK) != 0
        elif data.is_running_text or data.has_characters:
            real = np.ones(tokens.shape, bool)
        elif padding.are_next_tokens(tokens, targets) and not data.has_ignored:
            # The last token of a text is only a target.
            whole = self._by_pad_token(np.hstack([tokens, targets[:, -1:]]), targets, network)
            real, targets = whole[:, :-1], np.where(whole[:, 1:], targets, IGNORED)
        else:
            real = self._by_pad_token(tokens, targets, network)
        if self._by_position:
            targets = padding.without_padding(tokens, targets, real)
        pad = padding.filler(tokens, real)
        return _Texts(tokens, targets, real, extras), pad_tokens.NO_TOKEN if pad is None else pad

    def _by_pad_token(self, tokens: np.ndarray, targets: np.ndarray, network: Any) -> np.ndarray:
        """Where texts without a mask have no padding. Raises UsageError if that is in doubt."""
        pads, limits, ends = list[int](), list[int](), list[int]()
        if network is not None:
            folder = getattr(self._model.settings, "pretrained", "") if self._model.name else ""
            places = [str(path_of(folder)) if folder else "", network.name_or_path]
            pads, limits = pad_tokens.of_tokenizer(places)
            pads += pad_tokens.configured(network, "pad")
            limits += pad_tokens.configured(network, "bos", "eos", "sep")
            ends = pad_tokens.configured(network, "eos")
        real, suspect = np.ones(tokens.shape, bool), padding.suspect(tokens)
        # What follows the end of a text is padding, even if no pad token is named.
        named = pads + [one for one in ends if one == suspect or padding.only_fills(tokens, one)]
        for token in [suspect] if suspect in named else named:
            if token not in limits and not self._by_position and (tokens == token).any():
                real = tokens != token
            elif side := padding.side_of(tokens, token, is_text_too=token in limits):
                real = ~padding.run_of(tokens == token, side)
            if not real.all():
                break
        if suspect is not None and suspect not in named:
            self._doubt(suspect, tokens, targets, pads)
        return real

    def _doubt(self, token: int, tokens: np.ndarray, targets: np.ndarray, pads: list[int]) -> None:
        """Report texts that look padded with a token that nothing names. Raises UsageError."""
        is_right = padding.side_of(tokens, token, is_text_too=True) == padding.RIGHT
        if (
            self._by_position
            and is_right
            and (targets[tokens[:, -1] == token, -1] == IGNORED).all()
        ):
            return  # the labels leave the padding out
        if uncorrected_data.tolerates(f"the token {token} looks like padding but counts as text"):
            return
        known = f"the model's pad token is {pads[0]}" if pads else "nothing names a pad token"
        text = (
            f"the texts look padded with the token {token}, but {known}; save their {MASK} with "
            f"the tokens (all 1 if there is no padding), or set data.pad_token = {token}"
        )
        if self._model.reads_tokens:
            raise self._model.refusal(text)
        if self._by_position or self._is_network:
            self.remarks.append(text)

    # Fit the texts to the network.

    def _pad_of(self, network: Any, texts: _Texts) -> int:
        """The pad token for the configuration.

        Classifiers that read from left to right look for the last token that differs from it.
        """
        if known := pad_tokens.configured(network, "pad"):
            return known[0]
        if texts.real.all():
            return pad_tokens.NO_TOKEN
        size = getattr(network.config.get_text_config(), "vocab_size", texts.tokens.max() + 2)
        last = np.zeros(0) if self._by_position else padding.last_tokens(texts.tokens, texts.real)
        free = np.setdiff1d(np.arange(size), last)
        if self._pad in free:
            return self._pad
        if not len(free):
            raise self._model.refusal("the model has no pad token, and every token ends a text")
        unused = np.setdiff1d(free, texts.tokens)
        token = int((unused if len(unused) else free)[-1])
        self.remarks.append(
            "the model has no pad token, and the data have none that differs from the ends of "
            f"the texts; the token {token} serves as one, also in an exported folder"
        )
        return token

    def _check_sizes(self, config: Any, texts: _Texts) -> None:
        """Raise UsageError if an extra is beyond the embeddings of the network."""
        for name, size in ((TYPES, "type_vocab_size"), (POSITIONS, "max_position_embeddings")):
            limit = getattr(config, size, None) or 0
            if name in texts.extras and 0 < limit <= (most := texts.extras[name].max()):
                raise self._model.refusal(
                    f"expected {name} below {limit}, the model's {size}; the data have {most}"
                )

    def _moved(self, texts: _Texts, network: Any) -> _Texts:
        """The texts with their padding where it changes neither positions nor outputs."""
        side = padding.RIGHT
        if network is not None:
            config, summary = network.config, getattr(network, "sequence_summary", None)
            # Rotary positions are relative, and a head named `score` finds the last token itself.
            is_relative = getattr(config.get_text_config(), "rope_parameters", None)
            if is_relative and hasattr(network, "score"):
                return texts
            if getattr(summary, "summary_type", "") == "last":
                side = padding.LEFT
        order = padding.order_for(texts.real, side, closes_gaps=network is None)
        move = functools.partial(np.take_along_axis, indices=order, axis=1)
        targets = move(texts.targets) if self._by_position else texts.targets
        extras = {name: move(one) for name, one in texts.extras.items()}
        return _Texts(move(texts.tokens), targets, move(texts.real), extras)

    def _taken(self, module: nn.Module, texts: _Texts, data: Dataset) -> dict[str, np.ndarray]:
        """The extras that the network gets. A remark names those that it lacks."""
        arguments = arguments_of(module)
        # A network that predicts the next token does not look ahead at the padding.
        is_causal = self._by_position and padding.are_next_tokens(texts.tokens, texts.targets)
        harmless = padding.run_of(~texts.real, padding.RIGHT) if is_causal else False
        needs_mask = not (texts.real | harmless).all()
        if self._is_network:
            gets_mask = not texts.real.all() or (data.augment is not None and not self._by_position)
        else:
            gets_mask = (
                MASK in data.train_extras or not texts.real.all() or arguments.get(MASK, False)
            )
        offered = ({MASK: texts.real} if gets_mask else {}) | texts.extras
        matters = {MASK: needs_mask} | {name: one.any() for name, one in texts.extras.items()}
        if POSITIONS in matters:
            usual = texts.extras[POSITIONS] == np.arange(texts.real.shape[1])
            matters[POSITIONS] = not usual[texts.real].all()
        if lost := [name for name in offered if matters[name] and name not in arguments]:
            how = "" if self._model.reads_tokens else "; add such an argument to its forward"
            self.remarks.append(f"the model takes no {' or '.join(lost)}, so it runs without{how}")
        return {name: one for name, one in offered.items() if name in arguments}

    def _augmented(
        self, augment: Callable[..., Any], x: torch.Tensor, y: torch.Tensor
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Augment the tokens of stacked samples. The mask follows the tokens that change."""
        tokens, y = augment(x[:, 0].clone(), y)
        extras = dict(zip(self._names, x.unbind(1)[1:], strict=True))
        if MASK in extras:
            extras[MASK] = torch.where(tokens == x[:, 0], extras[MASK], tokens != self._pad)
        return torch.stack([tokens, *extras.values()], dim=1), y


def _with_end_as_padding(network: Any, texts: _Texts) -> _Texts:
    """Only in a run of version 0.1: a classifier without a pad token takes its end token as one."""
    ends = [] if pad_tokens.configured(network, "pad") else pad_tokens.configured(network, "eos")
    if len(ends) != 1 or not uncorrected_data.tolerates(
        f"the end token {ends[0]} counts as padding"
    ):
        return texts
    pad_tokens.configure(network, ends[0])
    return texts._replace(real=texts.tokens != ends[0])


def _by_name(
    names: Sequence[str],
    pad: int,
    module: nn.Module,
    inputs: tuple[Any, ...],
    named: dict[str, Any],
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Forward pre-hook: take stacked samples apart. Plain tokens get the mask of the pad token."""
    if inputs[0].ndim == 2:
        return inputs, ({MASK: (inputs[0] != pad).long()} if MASK in names else {}) | named
    tokens, *extras = (one.contiguous() for one in inputs[0].unbind(1))
    return (tokens,), dict(zip(names, extras, strict=True)) | named
