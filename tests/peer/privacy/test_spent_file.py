"""The file of spent privacy has every use before it happens, so a crash forgets none."""

import importlib.util
import json

import pytest

from healmpi.learning.privacy.options import PrivacySettings
from healmpi.peer.privacy.budget import Budget


@pytest.mark.skipif(not importlib.util.find_spec("opacus"), reason="Opacus is not installed")
def test_each_training_is_written_at_its_first_use_and_the_rest_is_taken_back(tmp_path):
    path = tmp_path / "spent.json"

    def written():
        return sum(use["steps"] for use in json.loads(path.read_text())["uses"])

    budget = Budget(PrivacySettings(unit="sample", noise=2.0), uses=3, path=path)
    budget.plan(rate=0.1)
    for expected in (3, 3, 3, 6):
        budget.spend()
        assert written() == expected
    budget.close()
    assert written() == 4
