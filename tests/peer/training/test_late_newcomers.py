"""A peer that begins with a trained model eases its fresh Adam in (peer/training/model/steps/warmup.py)."""

import pytest
import torch
from support.peer.integrations.sites import Counter, Sites, step_with_adam
from support.peer.peers import Team


# With a constant gradient, a step of Adam is as long as its learning rate.
@pytest.mark.parametrize(("progress", "length"), [(0, 1), (5000, 1 / 20)])
def test_only_a_late_newcomer_begins_with_a_short_step(tmp_path, progress, length):
    model = Counter()
    optimizer = torch.optim.Adam(model.parameters(), lr=1.0)
    with Team(tmp_path) as team:
        team.add(0, progress=progress)
        team.add(1, [0], model=model)
        model(1).backward()
        optimizer.step()
        assert model.counts[1].item() == pytest.approx(length)
        assert optimizer.param_groups[0]["lr"] == 1.0


@pytest.mark.parametrize("kind", ["ddp", "fsdp"])
def test_all_ranks_of_a_site_ease_in_alike(tmp_path, kind):
    with Sites(tmp_path) as sites:
        sites.start(step_with_adam, 2, kind=kind, progress=5000)
        first, second = sites.results(0)
    assert first == second == pytest.approx([(1 + 2 + 3) / 20] * 2)
