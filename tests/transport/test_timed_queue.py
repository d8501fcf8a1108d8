"""A message leaves the queue in the tick in which it is due, and no earlier."""

from healmpi.messages import MODEL, Message
from healmpi.transport.timed_queue import TimedQueue


def test_a_message_that_is_due_at_the_limit_stays_in_the_queue():
    message = Message(MODEL, source=1, target=2, cycle=1, tick=0)
    queue = TimedQueue(links=None)
    queue.put(10, message)
    assert queue.next(limit=10) is None
    assert queue.take(now=9) == {}
    assert queue.take(now=10) == {2: [message]}
