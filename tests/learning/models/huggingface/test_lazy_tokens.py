"""A pretrained model needs the padding of its texts, which lazy tokens do not show."""

import numpy as np
import pytest

from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import LazyRows
from healmpi.learning.models.huggingface.model import HuggingFace
from healmpi.learning.tasks.classification import Classification
from healmpi.settings import UsageError


def test_tokens_that_may_vary_are_refused_before_a_model_is_loaded(tmp_path):
    tokens = np.arange(12).reshape(4, 3)
    x = LazyRows(tokens.__getitem__, range(4), (3,), tokens.dtype)
    y = np.arange(4) % 2
    data = Dataset("texts", x, y, x, y, 2, (3,), np.array(0.0), np.array(1.0))
    model = HuggingFace(HuggingFace.Settings(pretrained=str(tmp_path)))
    with pytest.raises(UsageError, match="this model needs the padding of the texts"):
        model.expect(data, Classification(None))
