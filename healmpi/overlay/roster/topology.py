"""The topology `roster` and its options."""

from dataclasses import dataclass, replace
from typing import ClassVar

from healmpi.messages import Kind
from healmpi.node import SLICES, Overlay
from healmpi.overlay.contacts import contacts_key, draw_contacts
from healmpi.overlay.roster.follower import Follower
from healmpi.overlay.roster.node import KINDS, RosterNode
from healmpi.overlay.topology import Start, Topology, resolved_view_size, view_size_option
from healmpi.settings import Section, option


@dataclass(frozen=True, slots=True)
class RosterSettings(Section):
    """Options of the overlay of heal-fast."""

    title: ClassVar[str] = "topology"
    view_size: int = view_size_option()
    # A roster of this many hubs fits into a packet.
    most_hubs: int = option(64, "'roster': largest number of hubs.", low=1, high=180)
    hub_share: float = option(
        2 / 3,
        "'roster': largest share of the nodes that are hubs. The others replace those that fail. "
        "If some nodes accept no connections, all others may be hubs.",
        above=0.0,
        high=1.0,
    )
    by_capacity: bool = option(
        True,
        "'roster': whether the nodes that report the fastest links become hubs. If false, all links "
        "count as the median one, and the smallest ids become hubs.",
    )


class Rosters(Topology):
    """Random views in which a leader emerges, which names the nodes with the fastest links as hubs."""

    name: ClassVar[str] = "roster"
    Settings: ClassVar[type[Section]] = RosterSettings
    serves: ClassVar[frozenset[str]] = frozenset((SLICES,))
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    kinds: ClassVar[tuple[Kind, ...]] = KINDS
    can_heal: ClassVar[bool] = True

    @classmethod
    def resolve(cls, settings: RosterSettings, nodes: int) -> RosterSettings:
        return replace(settings, view_size=resolved_view_size(settings, nodes))

    def __init__(self, settings: RosterSettings, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size = settings.view_size

    def overlay(self, start: Start) -> Overlay:
        if start.unreachable:  # views are passed on, so none has a node that cannot be called
            start = start._replace(known=sorted(set(start.known) - start.unreachable))
        role = Follower if start.node in start.unreachable else RosterNode
        overlay = role(start, self.settings)
        if self.heals and start.ids_change:
            overlay.contacts = draw_contacts(contacts_key(self.seed), start)
        return overlay
