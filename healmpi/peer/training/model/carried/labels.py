"""How a Hugging Face model numbers its labels. Peers that differ in it would teach each other wrong ones.

A script that takes the labels from a `set`, or in the order of its data, has other numbers on each machine.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from typing import Any

from healmpi.peer.protocol.model_info import LABELS_NAME
from healmpi.peer.training.model.vector.plain_names import PlainNames


def label_digests(names: PlainNames, local: Sequence[str]) -> dict[str, str]:
    """One entry for all configs in a model; none unless they name the labels of a shared head.

    - local: the patterns of `model.local`. A head is local if such a weight has a row for each
      label, and perhaps one for "no object"
    """
    local_ids = names.matching_ids(names.check_patterns(local))
    weights = [tensor for tensor in names.parameters.values() if id(tensor) in local_ids]
    local_rows = {weight.shape[0] for weight in weights if weight.dim() > 1}
    labels = set[tuple[str, str]]()
    for layer in names.layers.values():
        named = _named_labels(vars(layer).get("config"))
        count = len({number for number, _ in named})
        if local_rows.isdisjoint((count, count + 1)):
            labels |= named
    digest = hashlib.sha256(json.dumps(sorted(labels)).encode()).hexdigest()[:12]
    return {LABELS_NAME: digest} if labels else {}


def _named_labels(config: Any) -> set[tuple[str, str]]:
    """Each number with its name. Scripts set either table or both, and JSON makes numbers texts."""
    pairs = [*_items_of(config, "id2label")]
    pairs += [(number, name) for name, number in _items_of(config, "label2id")]
    return {(number, name) for number, name in pairs if name != f"LABEL_{number}"}


def _items_of(config: Any, attribute: str) -> list[tuple[str, str]]:
    try:
        table = getattr(config, attribute, None)
    except KeyError:  # any model may have a `config`, such as a dictionary with attributes
        return []
    items = table.items() if isinstance(table, Mapping) else ()
    return [(str(key), str(value)) for key, value in items]
