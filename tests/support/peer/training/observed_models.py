"""Models with state that cannot be averaged."""

import torch
from torch import nn


class Ranged(nn.Module):
    """`team_checkpoints/ranged-*` are what release 0.3.0 has saved of it after 5 calls of `advance`.

    Its first `highest` was -inf in `ranged-fresh`, and 0 in `ranged-calibrated`.
    """

    def __init__(self, highest=-torch.inf):
        super().__init__()
        self.weight = nn.Parameter(torch.zeros(4))
        self.register_buffer("highest", torch.tensor(highest))
        self.register_buffer("steps", torch.tensor(0))

    def advance(self, seen):
        self.weight.data += 1
        self.highest.clamp_(min=seen)
        self.steps += 1


class Odd(Ranged):
    def __init__(self):
        super().__init__()
        self.register_buffer("unset", torch.full((2,), torch.nan))
        self.register_buffer("huge", torch.tensor(1e300, dtype=torch.float64))
        self.register_buffer("phase", torch.tensor([1j]))
        self.register_buffer("channels", torch.zeros(0))
        self.register_buffer("scale", torch.ones(1))
        self.notes = {}

    def advance(self, seen):
        super().advance(seen)
        self.unset.fill_(seen)
        self.huge.fill_(seen * 1e200)
        self.phase.fill_(seen * 1j)
        self.channels.resize_(3).fill_(seen)
        self.scale = torch.full((3,), seen)
        self.notes = {"seen": (seen, torch.inf), 7: [torch.tensor([seen])]}

    def get_extra_state(self):
        return self.notes

    def set_extra_state(self, state):
        self.notes = state


def advanced(seen):
    model = Odd()
    model.advance(seen)
    return model


def assert_has_seen(state, seen):
    """The state_dict has what a model without a peer makes of this value."""
    for name, expected in advanced(seen).state_dict().items():
        if name not in ("weight", "steps"):
            torch.testing.assert_close({name: state[name]}, {name: expected}, rtol=0, atol=0)
