"""Shipped and custom networks are built, checked and laid out as flat vectors."""

from __future__ import annotations

import itertools
import sys

import numpy as np
import pytest
import torch
from support.learning.small_learners import NETS, Task, chosen, make_learner, own
from torch import nn

from healmpi.config.catalogue import own as own_choice
from healmpi.learning.model import CustomModel
from healmpi.learning.models.flat import FlatModel
from healmpi.learning.models.lenet5 import Lenet5
from healmpi.learning.models.logistic import Logistic
from healmpi.learning.models.mlp import Mlp
from healmpi.plugins.finding import PREFIX, find
from healmpi.settings import UsageError


@pytest.fixture
def nets(tmp_path, monkeypatch):
    """Create a module with custom networks in the current folder."""
    (tmp_path / "healmpi_test_nets.py").write_text(NETS)
    (tmp_path / "healmpi_test_broken.py").write_text("this is no Python")
    monkeypatch.chdir(tmp_path)
    yield "healmpi_test_nets"
    sys.modules.pop(f"{PREFIX}healmpi_test_nets", None)


# Networks.


@pytest.mark.parametrize(
    ("model", "shape", "classes", "numbers"),
    [
        (chosen(Logistic), (57,), 2, 116),
        (chosen(Logistic), (1, 28, 28), 10, 7850),
        (chosen(Mlp, hidden=(5, 4)), (3,), 2, 3 * 5 + 5 + 5 * 4 + 4 + 4 * 2 + 2),
        (chosen(Lenet5), (1, 28, 28), 10, 61_706),
    ],
)
def test_networks_have_their_number_of_parameters_and_give_one_score_per_class(
    model, shape, classes, numbers
):
    module = model.build(shape, classes)
    assert FlatModel(module).size == numbers
    assert module(torch.zeros(2, *shape)).shape == (2, classes)


def test_lenet5_needs_28_by_28_images():
    with pytest.raises(UsageError, match=r"model\.name = 'lenet5'.*\(1, 28, 28\)"):
        chosen(Lenet5).build((1, 32, 32), 10)


def test_the_shipped_models_say_what_they_need_and_cost():
    said = {
        kind.name: (kind.needs_images, kind.cost) for kind in (Logistic, Mlp, Lenet5, CustomModel)
    }
    assert said == {
        "logistic": (False, 1.0),
        "mlp": (False, 2.0),
        "lenet5": (True, 12.0),
        "": (False, 12.0),
    }


def test_a_factory_is_found_in_the_current_folder_without_changing_the_path(nets):
    before = list(sys.path)
    for name in ("Drop", "lazy"):
        assert own(f"{nets}:{name}").build((6,), 3)(torch.zeros(4, 6)).shape == (4, 3)
    assert sys.path == before


def test_a_factory_may_import_files_of_the_current_folder_when_it_is_called(nets, tmp_path):
    (tmp_path / "healmpi_test_layers.py").write_text(
        "from torch import nn\nwide = nn.Linear(6, 3)\n"
    )
    model = own(f"{nets}:late")
    assert FlatModel(model.build((6,), 3)).size == 21
    sys.modules.pop("healmpi_test_layers")


def test_a_factory_that_declares_settings_is_called_with_them(nets):
    function = find("model.factory", f"{nets}:Wide")
    settings = function.Settings
    with pytest.raises(UsageError, match=r"model\.options\.width = 0 is not allowed: at least 1"):
        own_choice("model.factory", f"{nets}:Wide", None, {"width": 0}, "model.options")
    assert (
        FlatModel(CustomModel(f"{nets}:Wide", function, settings(width=7)).build((6,), 3)).size
        == 6 * 7 + 7 + 7 * 3 + 3
    )


@pytest.mark.parametrize(
    ("factory", "text"),
    [
        ("healmpi_no_such_module:f", "cannot import.*ModuleNotFoundError"),
        ("healmpi_test_broken:f", "cannot import.*SyntaxError"),
        ("healmpi_test_nets:absent", "must have a function or class absent"),
        ("healmpi_test_nets:number", "must have a function or class number"),
        ("healmpi_test_nets:", "'module:Name'"),
        ("healmpi_test_nets:nothing", "torch.nn.Module, not NoneType"),
        ("healmpi_test_nets:fails", "RuntimeError: no luck"),
        ("healmpi_test_nets:double", "weight is torch.float64"),
        ("healmpi_test_nets:no_parameters", "trainable parameter"),
        ("healmpi_test_nets:frozen", "trainable parameter"),
        ("healmpi_test_nets:too_wide", r"\(2, 3\) for two samples, not \(2, 4\)"),
        ("healmpi_test_nets:wrong_input", r"samples of shape \(6,\)"),
    ],
)
def test_an_invalid_factory_is_rejected_with_the_reason(nets, factory, text):
    with pytest.raises(UsageError, match=rf"model\.factory = '{factory}'.*{text}"):
        own(factory).build((6,), 3)


# The flat vector.


def test_parameters_float_buffers_and_gradients_are_views_into_flat_vectors():
    module = nn.Sequential(nn.Linear(3, 4), nn.BatchNorm1d(4), nn.Linear(4, 2))
    expected = torch.cat(
        [
            t.detach().flatten()
            for t in (*module.parameters(), module[1].running_mean, module[1].running_var)
        ]
    )
    flat = FlatModel(module)
    assert flat.size == 16 + 8 + 10 + 8
    assert torch.equal(flat.vector, expected)

    flat.module(torch.randn(5, 3)).square().sum().backward()
    flat.check_views()
    assert flat.vector[34:38].any(), "buffers are updated in the flat vector"
    assert torch.equal(flat.gradient, torch.cat([p.grad.flatten() for p in module.parameters()]))
    assert flat.parameters_view.grad is flat.gradient
    assert (
        flat.parameters_view.data_ptr() == flat.vector.data_ptr()
        and len(flat.parameters_view) == 34
    )

    flat.vector.zero_()
    assert all(not p.any() for p in module.parameters())
    assert int(module[1].num_batches_tracked) == 1
    flat.reset_others()
    assert int(module[1].num_batches_tracked) == 0


def test_tied_parameters_are_stored_once_and_stay_tied():
    class Tied(nn.Module):
        def __init__(self):
            super().__init__()
            self.one, self.two = nn.Linear(4, 4, bias=False), nn.Linear(4, 4, bias=False)
            self.two.weight = self.one.weight

        def forward(self, x):
            return self.two(self.one(x))

    flat = FlatModel(Tied())
    assert flat.size == 16
    x = torch.randn(3, 4)
    flat.module(x).sum().backward()
    weight = flat.vector.view(4, 4).clone().requires_grad_()
    (x @ weight.T @ weight.T).sum().backward()
    assert torch.allclose(flat.gradient, weight.grad.flatten(), atol=1e-6)


def test_frozen_parameters_are_neither_in_the_vector_nor_trained():
    module = nn.Sequential(nn.Linear(2, 3), nn.Linear(3, 2))
    module[0].requires_grad_(False)
    weight = module[0].weight.clone()
    flat = FlatModel(module)
    assert flat.size == len(flat.parameters_view) == 8
    assert torch.equal(flat.vector[:6], module[1].weight.detach().flatten())
    flat.vector.zero_()
    assert torch.equal(module[0].weight, weight)


# Initial models.


def test_common_models_are_the_same_on_every_node_and_independent_ones_differ():
    common, independent = (
        make_learner(Task(initial=kind), [0, 1]) for kind in ("common", "independent")
    )
    assert common.initial(0) is common.initial(1)
    assert independent.initial(0).tobytes() == independent.initial(0).tobytes()
    newcomers = [common.newcomer(0, 1), common.newcomer(0, 2), common.newcomer(1, 1)]
    drawn = [common.initial(0), independent.initial(0), independent.initial(1), *newcomers]
    for one, other in itertools.combinations(drawn, 2):
        assert not np.array_equal(one, other)
    assert all(
        one.shape == (common.size,) and one.dtype == np.float32 and not one.flags.writeable
        for one in drawn
    )


def test_creating_a_model_does_not_affect_torchs_generator_or_training():
    learner = make_learner(Task())
    before = torch.random.get_rng_state()
    learner.newcomer(3, 1)
    assert torch.equal(before, torch.random.get_rng_state())
