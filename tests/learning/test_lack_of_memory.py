"""Too little memory is a refusal with a way out. The tests set a real limit."""

import contextlib
import re
import resource
from pathlib import Path

import numpy as np
import pytest
from support.runs.simulate import simulate

from healmpi.config.configuration import Config
from healmpi.job.ranks import Refused
from healmpi.machine import allocator
from healmpi.runs.preparation import preview, without_clock
from healmpi.settings import UsageError

SHORT = ["run.algorithm=federated", "run.nodes=4", "run.cycles=1", "learner.local_steps=2"]
SHORT += ["learner.threads=1"]
GPT = ["task.name=next-token", "model.name=gpt"]

pytestmark = pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs Linux")


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    simulate(*SHORT, "data.dataset=synthetic")  # so that all packages are loaded


@contextlib.contextmanager
def only_free(megabytes):
    """Context manager: like `ulimit -d`, with this much more than the process has now."""
    allocator.return_once()
    used = 1024 * int(re.search(r"VmData:\s+(\d+)", Path("/proc/self/status").read_text())[1])
    before = resource.getrlimit(resource.RLIMIT_DATA)
    resource.setrlimit(resource.RLIMIT_DATA, (used + megabytes * 10**6, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, before)


def test_a_compressed_file_is_refused_and_trains_when_saved_as_advised():
    x, y = np.zeros((50_000, 16, 4, 16), np.float32), np.arange(50_000) % 2
    x[:, 0, 0, 0] = y
    np.savez_compressed("small.npz", x=x, y=y)
    np.savez("plain.npz", x=x, y=y)
    options = [*SHORT, "model.name=logistic"]
    with only_free(150):
        sentence = r"'small.npz' .* fit into memory \(the array x .* 410 MB.*savez, not savez_comp"
        with pytest.raises(Refused, match=sentence):
            simulate(*options, "data.file=small.npz")
        assert simulate(*options, "data.file=plain.npz").column("accuracy").max() == 1


def test_a_huge_table_is_refused_before_it_is_read():
    with open("huge.csv", "wb") as file:
        file.write(b"a,b,label\n")
        file.truncate(10**9)
    config = Config.load(None, ["data.file=huge.csv"]).resolve()
    with only_free(100), pytest.raises(UsageError, match=r"'huge.csv' .* 400 MB.* x\.npy"):
        preview(config)


def test_a_failed_allocation_names_the_data_set():
    Path("greedy.py").write_text(
        "import numpy as np\nfrom healmpi.datasets.data import Data\n"
        "class Greedy(Data):\n    def load(self, seed):\n        return np.ones(10**9)\n"
    )
    config = Config.load(None, ["data.factory=greedy.py:Greedy"]).resolve()
    with only_free(100), pytest.raises(UsageError, match=r"Greedy' .* fit into memory.*mmap_mode"):
        without_clock(config)


def test_a_vocabulary_that_cannot_fit_is_refused_and_trains_when_renumbered():
    tokens = np.random.default_rng(0).integers(9, size=(40, 4))
    tokens[3, 2] = 2**31
    np.savez("ids.npz", tokens=tokens)
    config = Config.load(None, [*SHORT, *GPT, "data.file=ids.npz"]).resolve()
    with only_free(500):
        for attempt in (preview, without_clock):
            with pytest.raises(UsageError, match=r"ids.npz.* vocabulary is too large.* 2147483648"):
                attempt(config)
    np.savez("ids.npz", tokens=np.unique(tokens, return_inverse=True)[1].reshape(tokens.shape))
    assert without_clock(config).learner.dataset.classes == 10


def test_a_model_that_torch_cannot_allocate_is_refused():
    np.savez("ids.npz", tokens=np.random.default_rng(0).integers(9, size=(40, 4)))
    config = Config.load(None, [*SHORT, *GPT, "data.file=ids.npz", "model.width=40000"]).resolve()
    with only_free(500), pytest.raises(UsageError, match=r"ids.npz.* use a smaller model"):
        without_clock(config)
