"""A custom model gets the input shape and the classes if its signature asks for them."""

from __future__ import annotations

import pytest
from support.plugins.cells import IMPORTS, session

from healmpi.learning.model import CustomModel
from healmpi.plugins.finding import find
from healmpi.plugins.objects import offered
from healmpi.settings import UsageError

NETS = """
def net(hidden, inputs=6, outputs=3):
    return nn.Sequential(nn.Linear(inputs, hidden), nn.Linear(hidden, outputs))
def plain(): return net(7)
def both(shape, classes): return net(shape[0] + classes)
def named(input_shape=(1,), num_classes=1): return both(input_shape, num_classes)
def tuned(hidden=64, dropout=0.1): return net(hidden)
def keywords(*, hidden=5, depth=2): return net(hidden)
def widths(hidden=(64, 32), classes=3): return net(hidden[0])
def odd(size=1, count=1): return net(int(np.prod(size)) + count)
def passes_on(*given): return both(*given)
class Bare(nn.Sequential):
    def __init__(self, *args, **kwargs):
        nn.Module.__init__(self, *args, **kwargs)
        self.extend(net(8))
bound = functools.partial(tuned, hidden=11)
def needs_one(hidden): return net(hidden)
def needs_numbers(inputs, outputs): return net(4, inputs, outputs)
def narrow(): return net(4, inputs=5)
def few(): return net(4, outputs=2)
def fails(hidden=4, dropout=0.1): raise KeyError(hidden)
"""


def built(text: str) -> tuple[int, str]:
    """The hidden width of the network for 6 features and 3 classes, and the remarks."""
    model = CustomModel(text, find("model.factory", text))
    return model.build((6,), 3)[0].out_features, " ".join(model.remarks)


def of_session(name: str) -> tuple[int, str]:
    with offered("model.factory", session(NETS)[name]) as text:
        return built(text)


@pytest.fixture
def of_file(here):
    (here / "sized_nets.py").write_text(IMPORTS + NETS)
    return lambda name: built(f"sized_nets.py:{name}")


@pytest.mark.parametrize(
    ("name", "width"),
    [
        ("plain", 7), ("both", 9), ("named", 9), ("tuned", 64), ("keywords", 5), ("passes_on", 9),
        ("Bare", 8), ("bound", 11),
    ],
)  # fmt: skip
def test_the_signature_decides_about_the_arguments(name, width, of_file):
    assert of_session(name) == of_file(name) == (width, "")


@pytest.mark.parametrize(("name", "default", "given"), [("widths", 64, 6), ("odd", 2, 9)])
def test_only_the_command_line_fills_optional_parameters_with_other_names(
    name, default, given, of_file
):
    assert of_session(name) == (default, "")
    width, remark = of_file(name)
    assert width == given and "is not used" in remark


def test_an_imported_model_keeps_defaults_that_the_command_line_would_replace(of_file, here):
    of_file("plain")
    with offered("model.factory", find("model.factory", "sized_nets.py:widths")) as text:
        assert built(text) == (64, "")


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("needs_one", r"it must take no arguments, or two: .* `lambda: Net\(64\)`"),
        ("needs_numbers", r"with the arguments \(6,\) and 3 .* the shape of a sample"),
        ("narrow", r"must accept samples of shape \(6,\), as in the data"),
        ("few", r"not \(2, 2\); the data need 3 outputs for each sample"),
        ("fails", r"failed when called without arguments \(KeyError: 4\)"),
    ],
)
def test_a_model_that_does_not_fit_is_refused(name, words):
    with pytest.raises(UsageError, match=words):
        of_session(name)


def test_a_module_that_is_built_already_is_refused():
    words = r"pass its class, or a function such as `lambda: Sequential\(...\)`"
    with pytest.raises(UsageError, match=words), offered("model.factory", session(NETS)["plain"]()):
        pass
