"""Which steps of a node reach a common model, and which model counts as its last average."""

import numpy as np
import pytest

from healmpi.messages import MODEL, Message
from healmpi.node.lineage import Lineage

FIRST, SECOND, THIRD = np.eye(3, dtype=np.float32)


def trained_twice(**options):
    """Return a lineage with 3 steps that ended in tick 10, and 4 that ended in tick 20."""
    lineage = Lineage(**options)
    lineage.trained(FIRST, None, 10, 3)
    lineage.trained(SECOND, None, 20, 4)
    return lineage


@pytest.mark.parametrize(("sent", "kept"), [(9, 0), (10, 3), (19, 3), (20, 7), (29, 7), (30, 0)])
def test_a_model_holds_the_trainings_that_have_ended_and_are_not_discarded(sent, kept):
    lineage = trained_twice()
    lineage.discarded(30)
    lineage.discarded(40)
    lineage.shared(sent)
    lineage.shared(sent)
    assert (lineage.steps_trained, lineage.steps_kept) == (7, kept)


@pytest.mark.parametrize(("sent", "kept"), [(20, 7), (21, 0)])
def test_a_new_node_has_neither_the_steps_nor_the_average_of_the_old_one(sent, kept):
    lineage = trained_twice()
    lineage.updated(20, 1, [], None)
    lineage.begin_again()
    lineage.shared(sent)
    assert (lineage.steps_kept, lineage.averaged_at) == (kept, None)
    lineage.trained(FIRST, None, 30, 1)
    assert lineage.averaged_model(THIRD, None) is THIRD


def test_the_last_average_outlasts_trainings_and_a_checkpoint():
    lineage = trained_twice()
    assert lineage.averaged_at is None
    assert lineage.averaged_model(THIRD, None) is THIRD
    lineage.updated(25, 2, [], None)
    lineage.trained(FIRST, 2, 30, 1)
    lineage.trained(SECOND, 2, 40, 1)
    resumed = Lineage()
    resumed.resume(lineage.saved())
    assert resumed.averaged_model(THIRD, 2) is FIRST
    assert resumed.averaged_model(THIRD, 3) is THIRD
    resumed.shared(30)
    assert (resumed.averaged_at, resumed.steps_kept) == (25, 8)


@pytest.mark.parametrize(("counts", "used"), [(True, [(7, 21), (7, 22)]), (False, [])])
def test_only_messages_with_a_model_count_as_used(counts, used):
    lineage = trained_twice(counts_steps=counts)
    for tick in (21, 22):
        messages = [Message(MODEL, 7, 0, 1, tick, FIRST), Message(MODEL, 8, 0, 1, tick)]
        lineage.updated(25, 1, messages, SECOND)
    assert lineage.used == used
    assert lineage.averaged_model(THIRD, 1) is SECOND
