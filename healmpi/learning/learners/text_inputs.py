"""Gives a network for texts its whole input: tokens, attention mask, token types and positions.

Learners move samples as one array. So the extras that a network takes are stacked behind the
tokens, [samples, 1 + extras, positions], and a hook of the network passes them on by name.
"""

import functools
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn

from healmpi.datasets import corrections, padding
from healmpi.datasets.data import MASK, POSITIONS, TYPES, Dataset
from healmpi.datasets.lazy_rows import by_blocks, gathered, joined, rowwise, selected
from healmpi.datasets.padding import Rows, is_all
from healmpi.datasets.targets import IGNORED
from healmpi.learning.model import Model, arguments_of
from healmpi.learning.models.huggingface import pad_tokens
from healmpi.plugins.finding import path_of


class _Texts(NamedTuple):
    """Training and test samples together.

    - real: bool [samples, positions], false at the padding
    - extras: the extras besides the mask
    """

    tokens: Rows
    targets: Rows
    real: Rows
    extras: dict[str, Rows]


def check_lazy_tokens(model: Model, module: nn.Module) -> None:
    """Raise UsageError unless a network can take varying tokens as they are, without `Inputs`."""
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
        given = _together(data)
        texts, self._pad = self._with_padding(data, given, network)
        if self._is_network and model.name and not self._by_position:
            _record_end_tokens(network, texts)
        if self._is_network:
            self._pad = self._pad_of(network, texts)
            if not is_all(texts.real):
                fill = functools.partial(_filled, self._pad)
                texts = texts._replace(tokens=rowwise(fill, texts.tokens, texts.real))
            self._check_sizes(network.config.get_text_config(), texts)
        # A custom network may rely on the side that its author has padded.
        if (self._is_network or model.reads_tokens) and not is_all(texts.real):
            texts = self._moved(texts, network)
        extras = self._taken(module, texts, data)
        self._names = tuple(extras)
        x = texts.tokens
        if extras:
            x = rowwise(lambda *planes: np.stack(planes, axis=1), x, *extras.values())
        train, test = slice(len(data.train_y)), slice(len(data.train_y), None)
        parts, augment = [selected(texts.targets, rows) for rows in (train, test)], data.augment
        if self._by_position and any(len(y) and all(by_blocks(_is_ignored, y)) for y in parts):
            raise model.refusal("expected training and test samples with a target besides padding")
        if x is given.tokens and texts.targets is given.targets:
            self.data = replace(data, train_extras={}, test_extras={})
            return
        self.data = replace(
            data,
            train_x=selected(x, train),
            train_y=parts[0],
            test_x=selected(x, test),
            test_y=parts[1],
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

    def _with_padding(self, data: Dataset, given: _Texts, network: Any) -> tuple[_Texts, int]:
        """The texts with their padding marked, and the pad token or NO_TOKEN."""
        (tokens, targets, real), extras = given[:3], dict(given.extras)
        if MASK in extras:
            real = rowwise(lambda mask: mask != 0, extras.pop(MASK))
        elif data.is_running_text or data.has_characters:
            pass
        elif padding.are_next_tokens(tokens, targets) and not data.has_ignored:
            # The last token of a text is only a target.
            longer = rowwise(lambda x, y: np.hstack([x, y[:, -1:]]), tokens, targets)
            if not is_all(whole := self._by_pad_token(longer, targets, network)):
                real = rowwise(lambda kept: kept[:, :-1], whole)
                targets = rowwise(lambda y, kept: _filled(IGNORED, y, kept[:, 1:]), targets, whole)
        else:
            real = self._by_pad_token(tokens, targets, network)
        if self._by_position:
            targets = padding.without_padding(tokens, targets, real)
        pad = padding.filler(tokens, real)
        return _Texts(tokens, targets, real, extras), pad_tokens.NO_TOKEN if pad is None else pad

    def _by_pad_token(self, tokens: Rows, targets: Rows, network: Any) -> Rows:
        """Where texts without a mask have no padding. Raises UsageError if that is in doubt."""
        pads, limits, ends = list[int](), list[int](), list[int]()
        if network is not None:
            folder = getattr(self._model.settings, "pretrained", "") if self._model.name else ""
            places = [str(path_of(folder)) if folder else "", network.name_or_path]
            pads, limits = pad_tokens.of_tokenizer(places)
            pads += pad_tokens.configured(network, "pad")
            limits += pad_tokens.configured(network, "bos", "eos", "sep")
            ends = pad_tokens.configured(network, "eos")
        real, suspect = padding.unpadded(tokens), padding.suspect(tokens)
        # What follows the end of a text is padding, even if no pad token is named.
        named = pads + [one for one in ends if one == suspect or padding.only_fills(tokens, one)]
        for token in [suspect] if suspect in named else named:
            if token not in limits and not self._by_position and padding.contains(tokens, token):
                real = rowwise(functools.partial(np.not_equal, token), tokens)
            elif side := padding.side_of(tokens, token, is_text_too=token in limits):
                real = padding.outside_run(tokens, token, side)
            if not is_all(real):
                break
        if suspect is not None and suspect not in named:
            self._doubt(suspect, tokens, targets, pads)
        return real

    def _doubt(self, token: int, tokens: Rows, targets: Rows, pads: list[int]) -> None:
        """Report texts that look padded with a token that nothing names. Raises UsageError."""
        is_right = padding.side_of(tokens, token, is_text_too=True) == padding.RIGHT
        if (
            self._by_position
            and is_right
            and all(by_blocks(lambda x, y: _is_ignored(y[x[:, -1] == token, -1]), tokens, targets))
        ):
            return  # the labels leave the padding out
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
        if is_all(texts.real):
            return pad_tokens.NO_TOKEN
        size = getattr(network.config.get_text_config(), "vocab_size", 0) or texts.tokens.max() + 2
        last = np.zeros(0)
        if not self._by_position:
            last = gathered(padding.last_tokens, texts.tokens, texts.real)
        free = np.setdiff1d(np.arange(size), last)
        if self._pad in free:
            return self._pad
        if not len(free):
            raise self._model.refusal("the model has no pad token, and every token ends a text")
        unused = functools.reduce(np.setdiff1d, by_blocks(np.unique, texts.tokens), free)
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
        order = rowwise(lambda real: padding.order_for(real, side, network is None), texts.real)

        def move(rows: Rows) -> Rows:
            return rowwise(functools.partial(np.take_along_axis, axis=1), rows, order)

        targets = move(texts.targets) if self._by_position else texts.targets
        extras = {name: move(one) for name, one in texts.extras.items()}
        return _Texts(move(texts.tokens), targets, move(texts.real), extras)

    def _taken(self, module: nn.Module, texts: _Texts, data: Dataset) -> dict[str, Rows]:
        """The extras that the network gets. A remark names those that it lacks."""
        arguments = arguments_of(module)
        needs_mask = not is_all(texts.real)
        if needs_mask and self._by_position and padding.are_next_tokens(*texts[:2]):
            # A network that predicts the next token does not look ahead at the padding.
            needs_mask = not all(by_blocks(_is_padded_behind, texts.real))
        if self._is_network:
            gets_mask = not is_all(texts.real) or (
                data.augment is not None and not self._by_position
            )
        else:
            gets_mask = (
                MASK in data.train_extras or not is_all(texts.real) or arguments.get(MASK, False)
            )
        offered = ({MASK: texts.real} if gets_mask else {}) | texts.extras
        matters = {MASK: needs_mask} | {name: one.max() > 0 for name, one in texts.extras.items()}
        if POSITIONS in matters:
            matters[POSITIONS] = not all(by_blocks(_are_usual, texts.extras[POSITIONS], texts.real))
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


def _together(data: Dataset) -> _Texts:
    """The training and the test samples, as if they had no padding."""
    tokens: Rows = joined([data.train_x, data.test_x])
    extras = {
        name: joined([one, data.test_extras[name]]) for name, one in data.train_extras.items()
    }
    return _Texts(tokens, joined([data.train_y, data.test_y]), padding.unpadded(tokens), extras)


def _filled(token: int, rows: np.ndarray, real: np.ndarray) -> np.ndarray:
    return np.where(real, rows, token)


def _is_ignored(targets: np.ndarray) -> bool:
    return bool((targets == IGNORED).all())


def _is_padded_behind(real: np.ndarray) -> bool:
    return bool((real | padding.run_of(~real, padding.RIGHT)).all())


def _are_usual(positions: np.ndarray, real: np.ndarray) -> bool:
    return bool((positions == np.arange(real.shape[1]))[real].all())


def _record_end_tokens(network: Any, texts: _Texts) -> None:
    """In version 0.1, a classifier without a pad token took its end token as one."""
    ends = [] if pad_tokens.configured(network, "pad") else pad_tokens.configured(network, "eos")
    if len(ends) == 1 and any(by_blocks(lambda tokens: ends[0] in tokens, texts.tokens)):
        corrections.record(corrections.END_TOKEN)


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
