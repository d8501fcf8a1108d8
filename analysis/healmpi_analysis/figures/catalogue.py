"""The figures that a report draws on request. Its main figure is curves.py.

`makers` lists them by name. Each maker draws those for which the runs have data. Figures of single
nodes, such as the overlay graph, show the first seed of a limited number of groups,
preferring groups whose hubs were hit.
"""

from collections.abc import Callable, Collection, Iterator, Sequence

from healmpi_analysis.figures import by_fault, learning, network, privacy, time, traffic
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.figures.scaling_phases import scaling_phases
from healmpi_analysis.figures.style import house_style, looks_of
from healmpi_analysis.groups import DETAILED, Group, by_ranks, is_central, of_full_length
from healmpi_analysis.hubs.figure import hub_membership
from healmpi_analysis.hubs.timeline import dullness

ANSWERS = {
    "hubs": ("hub_membership",),
    "cost": ("costs", "load"),
    "heal": ("heal", "topology"),
    "machine": ("time_scaling", "time_ranks"),
}
"""Question -> names of the figures that answer it."""


def styled(make: Callable[[], Iterator[Picture]]) -> list[Picture]:
    """Draw the figures of one maker in the common style."""
    with house_style():
        return list(make())


def makers(
    groups: Sequence[Group], detailed: int = DETAILED, algorithms: Collection[str] = ()
) -> dict[str, Callable[[], Iterator[Picture]]]:
    """Return the functions that draw the figures, by name, in the order of a report.

    algorithms: those of the whole report, which all get different colours
    """
    timed = by_ranks(groups)
    looks = looks_of(groups, algorithms)
    # The central baseline sends nothing, so it is left out of figures about communication.
    networks = [group for group in groups if not is_central(group)] or list(groups)
    detailed_groups = _hit_first(networks, detailed)
    complete = of_full_length(groups)
    return {
        "costs": lambda: by_fault.costs(groups, looks),
        "heal": lambda: by_fault.around_the_fault(groups, looks),
        "score_epsilon": lambda: privacy.over_epsilon(complete, algorithms),
        "score_own": lambda: learning.on_own_data(complete, looks),
        "accuracy_classes": lambda: learning.by_class(complete, looks),
        "simulated_time": lambda: time.simulated_time(groups),
        "hub_membership": lambda: hub_membership(detailed_groups),
        "overlay": lambda: network.graphs(detailed_groups),
        "topology": lambda: network.measures(detailed_groups, looks),
        "in_degree": lambda: network.in_degrees(detailed_groups, looks),
        "traffic_kinds": lambda: traffic.by_kind(networks),
        "load": lambda: traffic.load(groups),
        "time_scaling": lambda: scaling_phases(timed),
        "time_ranks": lambda: time.per_rank(timed, detailed),
    }


def _hit_first(groups: Sequence[Group], most: int) -> list[Group]:
    """Return at most `most` groups, in their order, preferring those whose hubs were hit."""
    order = sorted(
        range(len(groups)), key=lambda index: dullness(groups[index].one_of_each_seed[0])
    )
    return [groups[index] for index in sorted(order[:most])]
