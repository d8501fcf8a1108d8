"""A view that forgets nodes which have left for good, as they do under true churn.

The view is ordered by when its nodes were last heard, and a new id pushes out the last one. Nothing
is forgotten until another id takes its place, so silence alone cannot empty a view.
"""

from dataclasses import dataclass

from healmpi.state import Configured

View = tuple[int, ...]


@dataclass(frozen=True, eq=False)
class RecentPeers(Configured):
    """How a view is renewed.

    - size: largest number of ids in a view
    - unreachable: the nodes that accept no connections; no view has them
    """

    size: int
    unreachable: frozenset[int]

    def after_hearing(self, view: View, sender: int) -> View:
        """The view after a message, which shows that its sender is alive."""
        if sender in self.unreachable:
            return view
        others = [peer for peer in view if peer != sender]
        return (sender, *others)[: self.size]

    def after_introduction(self, view: View, peer: int) -> View:
        """The view with an id that another node has named. It may have left, so it goes sooner."""
        middle = (len(view) + 1) // 2
        return (*view[:middle], peer, *view[middle:])[: self.size]
