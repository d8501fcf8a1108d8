"""The state that a newcomer gets beside the vector, and the frozen values that it must have."""

import hashlib
import random

import pytest
import torch
from torch import nn

from healmpi.peer.training.model.borrowed import BorrowedModel

AVERAGE = "the digest of the frozen average"
BASE = "the digest of the frozen base"


class Stateful(nn.Module):
    def __init__(self, dtype=torch.float32, base_shape=(3, 2)):
        super().__init__()
        self.norm = nn.BatchNorm1d(2)
        self.average = nn.Parameter(torch.zeros(2, 3, dtype=dtype).T, requires_grad=False)
        self.base = nn.Parameter(torch.ones(base_shape, dtype=dtype), requires_grad=False)
        self.register_buffer("is_set", torch.tensor(False))
        self.register_buffer("order", torch.arange(4, dtype=torch.int16))
        self.register_buffer("empty", torch.zeros(0, dtype=torch.int64))
        self.register_buffer("cache", torch.tensor(0), persistent=False)

    def change(self):
        self.norm.num_batches_tracked += 5
        self.average.data += torch.arange(6).view(3, 2)
        self.is_set = torch.tensor(True)
        self.order = self.order.flip(0)
        self.cache += 1


def state_of(net):
    return {name: tensor.tolist() for name, tensor in net.state_dict().items()}


def changed_model(*local, **arguments):
    net = Stateful(**arguments)
    model = BorrowedModel(net, local)
    net.change()
    return model


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_newcomer_has_what_load_state_dict_would_give_it_and_passes_it_on(dtype):
    founder = changed_model(dtype=dtype)
    second = BorrowedModel(Stateful(dtype))
    second.load_carried(founder.carried())
    third = BorrowedModel(Stateful(dtype))
    third.load_carried(second.carried())
    assert state_of(third.module) == state_of(founder.module)
    assert third.module.cache == 0
    assert [*third.frozen_digests()] == [BASE]


def test_frozen_values_travel_only_once_they_have_changed():
    model = changed_model(base_shape=(100, 10))
    assert len(model.carried()) == model.most_carried - (4 + 4 * 1000)
    model.module.base.data += 1
    assert len(model.carried()) == model.most_carried


def test_a_model_without_such_state_carries_nothing():
    model = BorrowedModel(nn.Linear(1, 1))
    assert (model.carried(), model.most_carried, model.carried_digests()) == (b"", 0, {})
    model.load_carried(b"")


def test_local_tensors_are_neither_carried_nor_described():
    founder = changed_model("order", "average")
    newcomer = BorrowedModel(Stateful(), ["order", "average"])
    newcomer.load_carried(founder.carried())
    assert newcomer.module.is_set and newcomer.module.order.tolist() == [0, 1, 2, 3]
    assert not newcomer.module.average.any()
    assert [*founder.carried_digests()] == ["is_set", "empty", "base"]
    assert "the shape of order" not in founder.description()


def test_the_description_has_shapes_and_types_but_no_values():
    net = Stateful()
    first = BorrowedModel(net).description()
    net.change()
    assert BorrowedModel(net).description() == first
    net.order = net.order.long()
    net.base.data = torch.ones(2, 3)
    second = BorrowedModel(net).description()
    assert {key: text for key, text in second.items() if first[key] != text} == {
        "the shape of order": "[4] of int64",
        "the shape of base": "[2, 3] of float32",
    }


def test_only_frozen_parameters_with_their_first_values_have_a_digest():
    net = Stateful()
    model = BorrowedModel(net)
    ones = hashlib.sha256(torch.ones(6).numpy().tobytes()).hexdigest()[:12]
    zeros = hashlib.sha256(bytes(24)).hexdigest()[:12]
    assert model.frozen_digests() == {AVERAGE: zeros, BASE: ones}
    net.average.data[2, 1] = 1e-9
    assert model.frozen_digests() == {BASE: ones}


def test_a_change_of_one_column_of_a_large_parameter_is_seen():
    model = changed_model(base_shape=(4096, 64))
    assert BASE in model.frozen_digests()
    model.module.base.data[:, 5] += 1
    assert BASE not in model.frozen_digests()


def test_a_cast_of_the_model_does_not_make_its_frozen_part_travel():
    net = Stateful()
    net.base.data.fill_(0.1)
    model = BorrowedModel(net)
    net.bfloat16()
    assert [*model.frozen_digests()] == [AVERAGE, BASE]


def test_digests_differ_where_the_carried_values_do_but_for_the_counter_of_batches():
    first = BorrowedModel(Stateful()).carried_digests()
    second = changed_model().carried_digests()
    assert first.keys() == second.keys()
    assert [name for name in first if first[name] != second[name]] == ["is_set", "order", "average"]


def test_a_buffer_that_the_loop_has_resized_is_carried_with_its_new_shape():
    founder = changed_model()
    founder.module.order = torch.arange(9)
    founder.read()
    newcomer = BorrowedModel(Stateful())
    newcomer.load_carried(founder.carried())
    assert newcomer.module.is_set and newcomer.module.order.tolist() == [*range(9)]


def malformed(data):
    """The numbers follow the sorted names, so `is_set` has the number 3."""
    is_set = b"\3\0\0\0\1"
    assert data.count(is_set) == 1
    yield data[:-1]
    yield data + b"\0"
    yield data + data
    yield data + b"\6\0\0\0"
    yield data.replace(is_set, b"\3\0\0\0\2")


def test_malformed_bytes_are_refused_and_change_nothing():
    newcomer = BorrowedModel(Stateful())
    for data in malformed(changed_model().carried()):
        with pytest.raises(ValueError, match="carried"):
            newcomer.load_carried(data)
    assert state_of(newcomer.module) == state_of(Stateful())
    assert [*newcomer.frozen_digests()] == [AVERAGE, BASE]


def test_bytes_with_random_damage_are_loaded_or_refused_whole():
    generator = random.Random(0)
    intact = changed_model().carried()
    refusals = 0
    for _ in range(200):
        data = bytearray(intact[: generator.choice([len(intact), generator.randrange(1, 60)])])
        data[generator.randrange(len(data))] = generator.randrange(256)
        newcomer = BorrowedModel(Stateful())
        try:
            newcomer.load_carried(bytes(data))
        except ValueError:
            refusals += 1
            assert state_of(newcomer.module) == state_of(Stateful())
    assert 50 < refusals < 200
