"""The limits of outliers, for member 0 with the weights (3, 4) and a fragment of zeros."""

import pytest
from support.peer.round.round_parts import floats, fragment_of, view_of

from healmpi.peer.round.heads import Entry
from healmpi.peer.round.outbox import Outbox, Steps
from healmpi.peer.round.outliers import OutlierFilter


class Screened:
    """sizes: of the changes that members 1, 2, ... have made in one step."""

    def __init__(self, *sizes):
        fragments = [fragment_of(3, 4), fragment_of(0, 1, index=1, buffers=1)]
        outboxes = [Outbox(fragment, 0) for fragment in fragments]
        self.box = outboxes[1]
        self.filter = OutlierFilter(0, fragments, outboxes)
        self.filter.take_view(view_of(0, 1, 2, 3))
        for author, size in enumerate(sizes, start=1):
            self.filter.note_move(0, [Entry(author, 1, 1, round(1000 * size), steps=1)])

    def sends(self, change, buffer=1, steps=1):
        """What is left of the change and the buffer after 2 s. A probe returns at once."""
        self.box.unsent = None
        self.box.add(Steps(floats(change, buffer), floats(0, 1), 10, steps=steps))
        self.filter.screen(0)
        self.filter.label(1, Entry(0, 1, 1))
        self.filter.screen(2_000_000)
        return self.box.unsent.values.tolist()


@pytest.mark.parametrize(
    ("others", "steps", "limit"),
    [([0.01], 1, 50), ([2], 1, 200), ([2], 300, 60_000), ([1, 2], 1, 200), ([1, 2, 1e9], 1, 200)],
)
def test_an_outlier_exceeds_10_times_the_weights_and_100_times_the_others(others, steps, limit):
    assert Screened(*others).sends(limit - 1, steps=steps) == [limit - 1, 1]
    assert Screened(*others).sends(limit + 1, steps=steps) == [0, 1]


def test_buffers_alone_make_no_outlier():
    assert Screened(0.01).sends(1, buffer=2**40) == [1, 2**40]


def test_for_ten_rounds_after_an_outlier_limits_are_lower_and_buffers_stay_out():
    screened = Screened(0.01)
    assert screened.sends(100, buffer=9) == [0, 1]
    assert screened.sends(1) == [0, 1]
    for _ in range(2 * 10):
        assert screened.sends(0.25, buffer=9) == [0.25, 1]
    assert screened.sends(1, buffer=9) == [1, 9]


def test_a_change_counts_after_10_s_without_another_to_compare_it_with():
    screened = Screened()
    screened.sends(1000)
    screened.filter.screen(9_999_999)
    assert not screened.filter.may_seal(1)
    screened.filter.screen(10_000_000)
    assert screened.filter.may_seal(1) and screened.box.unsent.values[0] == 1000
