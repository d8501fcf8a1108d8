"""The kernel may take seconds to compile, so it is loaded before any deadline or timing begins."""

import pytest
import torch

import healmpi
from healmpi.algorithms.codecs import changes
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.machine import machine_code
from healmpi.peer.serve import serve
from healmpi.runs.preparation import prepare


class Loads(BaseException):
    """Ends whatever begins to load the kernel."""


@pytest.fixture(autouse=True)
def _no_kernel(monkeypatch):
    def load(sources):
        raise Loads

    changes.load_kernel.cache_clear()
    monkeypatch.setattr(machine_code, "load", load)


def test_a_peer_loads_it_before_it_reads_its_key(tmp_path):
    with pytest.raises(Loads):
        healmpi.Peer(torch.nn.Linear(2, 2), listen="127.0.0.1:0", key=tmp_path / "absent")


def test_a_hub_loads_it_before_it_listens():
    with pytest.raises(Loads):
        serve(lambda: pytest.fail("it listens"), None, 1, 1, must_stop=lambda: False)


def test_only_a_run_with_few_bits_loads_it_and_while_it_is_prepared():
    def config(codec: str) -> Config:
        return Config.load(None, ["data.dataset=synthetic", f"rule.codec={codec}"]).resolve()

    assert prepare(config("int8"), Ranks()).learner
    with pytest.raises(Loads):
        prepare(config("int4"), Ranks())
