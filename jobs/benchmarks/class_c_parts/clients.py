"""Who sends to whom in the timed cycles of class C, whose hubs have the lowest ids."""

from healmpi.overlay.elevator.guidance import order_of


def hub_of_each_client(nodes: int, hubs: int) -> dict[int, int]:
    """Return the hub of each client, as `rule.hub_choice = "even"` chooses it."""
    line = sorted(range(hubs, nodes), key=order_of)
    return {client: (2 * place + 1) * hubs // (2 * len(line)) for place, client in enumerate(line)}
