"""A *head* names one state of a fragment, and says whose changes that state contains.

Its marks are a version vector (Parker et al. 1983). So of two heads, either one contains the other,
or they are a *fork*, which a hub merges. An *author* is one life of a member: a random number.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

MOST_MARKS = 4096
"""Beyond so many authors, a head forgets the half that has been silent for longest."""

LARGEST_TURN_STEP = 2**16
LARGEST_LEAP = 2**44
"""How far a move may raise a head's turn, and a state its counts. They would stop at 2**60."""

WHOLE = 2**30
"""Stands for 1 in a fraction that travels as a whole number."""

SIZE_UNIT = 1e-3
"""The size of a change travels as a whole number of these."""

FULL_TIME = 0.6
"""An author counts fully in a merge with this part of the longest time that any has trained apart.

So all fragments get the same weights, although they have forked at different moments.
"""


class Entry(NamedTuple):
    """One change in a head. weight: its author's. training_ms: the time of its steps.

    - size, steps: of the largest among its author's latest changes of all fragments (outliers.py)
    - is_left_out: its author has dropped the steps that it should have had
    """

    author: int
    weight: int
    training_ms: int
    size: int = 0
    steps: int = 0
    is_left_out: bool = False


class Mark(NamedTuple):
    """What a head has of one author.

    - serial, training_ms: the number of its changes, and their milliseconds of training
    - weight, number: its weight at the last one, and the number of the head that took that
    """

    serial: int = 0
    training_ms: int = 0
    weight: int = 0
    number: int = 0


NO_MARK = Mark()


class Head(NamedTuple):
    """Heads with equal ids have equal bits.

    - number: higher than those of its parents
    - turn: a Lamport time. The fragment with the lowest one is averaged next
    - marks: by author
    - forgotten: marks up to this number may have been dropped
    """

    id: int
    number: int = 0
    turn: int = 0
    marks: Mapping[int, Mark] = {}
    forgotten: int = 0

    def mark_of(self, author: int) -> Mark:
        return self.marks.get(author, NO_MARK)

    def serial_of(self, author: int) -> int:
        return self.mark_of(author).serial

    def authors_beyond(self, other: Head) -> list[int]:
        """The authors of whom this head has changes that the other lacks."""
        return [
            author
            for author, mark in self.marks.items()
            if mark.serial > other.serial_of(author)
            if author in other.marks or mark.number > other.forgotten
        ]

    def contains(self, other: Head) -> bool:
        return not other.authors_beyond(self)

    def is_within_reach_of(self, ours: Head) -> bool:
        """Whether its counts and lengths are those of a head that a team may have made."""
        leap = max(self.number - ours.number, self.turn - ours.turn)
        if leap > LARGEST_LEAP or self.forgotten > self.number or len(self.marks) > MOST_MARKS:
            return False
        return all(
            mark.number <= self.number and mark.serial <= self.number + LARGEST_LEAP
            for mark in self.marks.values()
        )

    def child(self, id: int, turn: int, entries: Iterable[Entry]) -> Head:
        """The head that has the next change of these authors."""
        number = self.number + 1
        turn = min(turn, self.turn + LARGEST_TURN_STEP)
        marks = dict(self.marks)
        for author, weight, training_ms, *_ in entries:
            last = marks.get(author, NO_MARK)
            marks[author] = Mark(last.serial + 1, last.training_ms + training_ms, weight, number)
        return _pruned(Head(id, number, turn, marks, self.forgotten))


NO_HEAD = Head(0)
"""Stands for values that are those of no head. Every head contains it."""


def merged(id: int, ours: Head, theirs: Head) -> tuple[Head, float]:
    """The head that ends a fork, and the weight of `theirs` in its values.

    A side weighs as much as its trainers. One that has hardly trained weighs next to nothing.
    That suits steps with the shares of one side. Those before a cut is noticed have the smaller
    shares of the whole team, and so count less than they would have without it. Nobody sends the
    missing part again, since it moves a loss about as much as other timing does.
    """
    our_times = _times_beyond(ours, theirs)
    their_times = _times_beyond(theirs, ours)
    longest = max(*our_times.values(), *their_times.values())
    our_weight = _weight_of_side(ours, our_times, longest)
    their_weight = _weight_of_side(theirs, their_times, longest)
    their_part = their_weight / (our_weight + their_weight)

    marks = {**ours.marks, **{author: theirs.marks[author] for author in their_times}}
    head = Head(
        id=id,
        number=max(ours.number, theirs.number) + 1,
        turn=max(ours.turn, theirs.turn),
        marks=marks,
        forgotten=max(ours.forgotten, theirs.forgotten),
    )
    return _pruned(head), their_part


def _times_beyond(head: Head, other: Head) -> dict[int, int]:
    return {
        author: max(1, head.marks[author].training_ms - other.mark_of(author).training_ms)
        for author in head.authors_beyond(other)
    }


def _weight_of_side(head: Head, times: Mapping[int, int], longest: int) -> float:
    total = 0.0
    for author, training_ms in times.items():
        part = 1.0 if training_ms >= FULL_TIME * longest else training_ms / longest
        total += part * max(1, head.marks[author].weight)
    return total


def _pruned(head: Head) -> Head:
    if len(head.marks) <= MOST_MARKS:
        return head
    numbers = sorted(mark.number for mark in head.marks.values())
    forgotten = max(head.forgotten, numbers[len(numbers) // 2] - 1, numbers[-MOST_MARKS - 1])
    marks = {author: mark for author, mark in head.marks.items() if mark.number > forgotten}
    return head._replace(marks=marks, forgotten=forgotten)
