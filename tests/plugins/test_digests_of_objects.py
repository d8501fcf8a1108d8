"""The digest of an object changes with what it computes, and with nothing else."""

from __future__ import annotations

import copy
import os
import subprocess
import sys

import pytest
from support.plugins.cells import run_cell, session

from healmpi.plugins.digests import digest_of

CELL = '''
import dataclasses, enum, logging, threading
WIDTH, MEAN, TABLE = 16, torch.tensor([0.5]), np.array([3.0])
NAMES, LOG, LOCK = {"relu", "tanh", "gelu"}, logging.getLogger("net"), threading.Lock()
class Mode(enum.Enum):
    FAST = 11
@dataclasses.dataclass
class Sizes:
    depth: int = 12
SIZES = Sizes(depth=13)
@functools.cache
def helper(x):
    return x * 14
class Base(nn.Module):
    gain = 15
def make(scale):
    class Net(Base):
        """A network."""
        def __init__(self, hidden=17, *, bias=True):
            super().__init__()
            self.layer = nn.Linear(WIDTH, hidden, bias=bias)  # the only layer
        @property
        def offset(self):
            return 18
        @torch.no_grad()
        def noise(self):
            return 19
        def forward(self, x):
            LOG.debug("%s %s", LOCK, "relu" in NAMES)
            x = torch.sum(x - MEAN, dim=20) if x.data is None else [one + 21 for one in TABLE]
            return scale * helper(x) * SIZES.depth * Mode.FAST.value
    return Net
model = functools.partial(make(22), hidden=23)
'''


def digest(cell: str) -> str:
    return digest_of(session(cell)["model"])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        *((str(number), "99") for number in range(11, 24)),
        ("0.5", "0.6"), ("3.0", "4.0"), ('"gelu"', '"silu"'), ("bias=True", "bias=False"),
        ("dim=", "keepdim="), ("x - MEAN", "x + MEAN"), ("torch.sum", "torch.mean"),
        ("is None", "is not None"), ("Net(Base)", "Net(nn.Module)"),
    ],
)  # fmt: skip
def test_an_edit_of_anything_that_the_object_uses_changes_its_digest(old, new):
    assert CELL.count(old) == 1
    assert digest(CELL.replace(old, new)) != digest(CELL)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("WIDTH, MEAN", "\n\nimport torch\nWIDTH, MEAN"), ("# the only layer", "# another\n"),
        ("A network.", "Something else."), ("hidden, bias", "\nhidden,\nbias"),
        ("model =", "data, layer, x = [1], 2, 3\nmodel ="),
    ],
)  # fmt: skip
def test_layout_comments_and_other_globals_do_not_change_the_digest(old, new):
    assert CELL.count(old) == 1
    assert digest(CELL.replace(old, new)) == digest(CELL)


def test_using_an_object_does_not_change_its_digest():
    space = session(CELL)
    before = digest_of(space["model"])
    copy.deepcopy([space["model"](), space["SIZES"], space["helper"](2)])
    assert digest_of(space["model"]) == before
    run_cell(space, "WIDTH = 5")
    assert digest_of(space["model"]) != before


def test_a_captured_network_counts_with_its_weights_but_not_the_numbers_of_its_hooks():
    cell = """
torch.manual_seed(1)
body = nn.Sequential(nn.Linear(2, 2), nn.LazyLinear(2))
body.register_forward_hook(lambda *given: None)
model = lambda: copy.deepcopy(body)
"""
    assert digest(cell) == digest(cell) != digest(cell.replace("seed(1)", "seed(2)"))


@pytest.mark.parametrize(
    "cell", ["import sizes\nmodel = lambda: sizes.width()", "def model():\n    import sizes"]
)
def test_the_digest_covers_other_files_of_the_user(cell, here):
    sys.path.insert(0, str(here))
    found = set()
    for width in (1, 22):
        (here / "sizes.py").write_text(f"def width():\n    return {width}\n")
        sys.modules.pop("sizes", None)
        found.add(digest(cell))
    sys.modules.pop("sizes", None)
    assert len(found) == 2


def test_the_digest_is_the_same_in_other_processes():
    cell = "NAMES = {'a', 'b', ('c', 1), ('d', 2)}\nmodel = lambda x: x in {'e', 'f', 'g'} | NAMES"
    code = f"{cell}\nfrom healmpi.plugins.digests import digest_of\nprint(digest_of(model))"
    for seed in ("1", "2"):
        environment = os.environ | {"PYTHONHASHSEED": seed}
        printed = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
        assert printed.strip() == digest(cell)
