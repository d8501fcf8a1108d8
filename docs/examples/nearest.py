"""HEAL whose clients send to the nearest hub that is not overloaded."""

from healmpi.algorithms.heal.rule import Heal


class Nearest(Heal):
    """Short round trips save time if models are small. Even loads matter if they are large."""

    def choose_hubs(self, hubs, count):
        mean = sum(hub.clients for hub in hubs) / len(hubs)
        mine = [hub for hub in hubs if hub.is_mine]
        # All clients see the same loads. If they all moved at once, the next hub would be full.
        if len(mine) == count and self.rng.random() < 0.75:
            return mine

        def cost(hub):
            others = hub.clients - hub.is_mine
            return others > 1.5 * mean, hub.round_trip_s

        return sorted(hubs, key=cost)[:count]
