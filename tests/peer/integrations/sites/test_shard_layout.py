"""Where a rank's values lie in the vector of the whole model, against torch.chunk."""

import numpy as np
import torch
from hypothesis import given
from hypothesis import strategies as st

from healmpi.peer.integrations.sites.shard_layout import ShardLayout, Stripe

SHAPES = st.lists(st.lists(st.integers(1, 5), min_size=1, max_size=3), min_size=1, max_size=4)


@given(SHAPES, st.integers(1, 6), st.data())
def test_a_rank_gets_the_values_of_a_span_that_torch_chunk_gives_it(shapes, count, data):
    sizes = [int(np.prod(shape)) for shape in shapes]
    vector = np.arange(sum(sizes), dtype=np.float32)
    flat_tensors = torch.from_numpy(vector).split(sizes)
    dimensions = [data.draw(st.integers(0, len(shape) - 1)) for shape in shapes]
    start = data.draw(st.integers(0, len(vector)))
    stop = data.draw(st.integers(start, len(vector)))
    gathered = np.full(stop - start, -1, np.float32)
    for rank in range(count):
        own = []
        stripes = []
        for flat, shape, dimension in zip(flat_tensors, shapes, dimensions, strict=True):
            for chunk in flat.view(shape).chunk(count, dimension)[rank : rank + 1]:
                own += chunk.flatten().tolist()
            stripes.append(Stripe.of_chunk(shape, dimension, rank, count))
        holding = ShardLayout(stripes)
        part = holding.take(vector[start:stop], start)
        assert part.tolist() == [value for value in own if start <= value < stop]
        assert part.tolist() == own[slice(*holding.own_span((start, stop)))]
        holding.put(part, gathered, start)
    assert gathered.tolist() == vector[start:stop].tolist()
