"""What a peer learns right after it has joined reaches its team."""

import pytest
from support.peer.peers import Team


# With 2 steps the first training is usually over before a hub has answered, and with 30 it is not.
@pytest.mark.parametrize("local_steps", [2, 30])
def test_the_first_steps_of_a_newcomer_are_kept(tmp_path, local_steps):
    options = {"learner.local_steps": local_steps, "clock.period_s": 0.1}
    with Team(tmp_path, options) as team:
        team.add(0)
        team.add(1, [0])
        team.add(2, [0])
        team.until_mixed()
        team.rounds(2)
        team.add(3, [0])
        team.models[3].counts.data[-1] += 10
        team.until_mixed()
        assert team.models[0].counts[-1] > 0.1
