"""Small tensors keep their precision beside quantized ones."""

import numpy as np
import pytest

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.round.packing import Packer


@pytest.mark.parametrize("codec", ["int8", "int4", "int2"])
def test_a_small_tensor_is_exact_and_does_not_disturb_its_neighbours(codec):
    values = np.random.default_rng(0).normal(size=300).astype(np.float32)
    places = np.array([7, 299])
    values[places] = 1e-6, 1e6
    packer = Packer(300, places)
    error = np.zeros_like(values)
    packed = packer.pack(codec, error, values, np.zeros_like(values), 0.5)
    assert packer.is_sound(codec, packed)
    assert not packer.is_sound(codec, packed[:-4])
    sent = packer.unpacked(codec, packed)
    assert (sent[places] == values[places] / 2).all()
    assert sent + error == pytest.approx(values / 2, abs=1e-6)
    assert error.std() < 0.25


def test_the_smallest_parameters_are_precise_and_buffers_are_not_among_them():
    spans = {"large": (0, 499), "scale": (499, 501), "wide": (501, 990), "buffer": (990, 1000)}
    layout = Layout.of(1000, 10, {name: (*span, ()) for name, span in spans.items()}, 2)
    assert [places.tolist() for places in layout.precise_places()] == [[499], [0]]
