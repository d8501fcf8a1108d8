"""With default views, Elevator keeps its number of hubs at every size."""

import numpy as np
import pytest
from support.runs.simulate import simulate

from healmpi.config.configuration import Config
from healmpi.files import stored_options
from healmpi.peer.options import read_plan

CRASH = 31
RUN = ["run.algorithm=elevator", "run.cycles=60", "results.views_every=0"]
RUN += ["faults.crash_hubs=all", f"faults.crash_cycle={CRASH}"]
SIMULATED = ["clock.kind=simulated", "network.profile=aws", "clock.phases=random"]


def wrong_share(sizes, seeds, *more: str) -> dict[int, float]:
    """By size: the share of cycles with another number of hubs, from ten after a start or crash."""
    found = {}
    for nodes in sizes:
        runs = [simulate(*RUN, f"run.nodes={nodes}", f"run.seed={seed}", *more) for seed in seeds]
        wrong = np.array(
            [run.column("is_hub").sum(axis=1) != run.config.hubs_wanted for run in runs]
        )
        found[nodes] = np.delete(wrong, np.r_[:10, CRASH - 1 : CRASH + 9], axis=1).mean()
    return found


@pytest.mark.parametrize(
    ("sizes", "more"),
    [
        ((3, 8, 21, 22, 24, 28), []),
        (range(4, 53, 3), []),
        ((64, 100, 200), []),
        ((22, 30), ["elevator.hub_count=10"]),
        ((6, 24), SIMULATED),
    ],
    ids=["edges", "small", "large", "ten-hubs", "simulated"],
)
def test_with_default_views_the_number_of_hubs_holds(sizes, more):
    found = wrong_share(sizes, (1, 2, 3), *more)
    assert max(found.values()) <= 0.05, found


def test_views_of_nearly_all_nodes_lose_their_number_of_hubs_only_as_published():
    wide = (22, 28), (1, 2, 3), "topology.view_size=20"
    assert min(wrong_share(*wide, "topology.heals=false").values()) > 0.1
    assert max(wrong_share(*wide).values()) == 0


def view_size(*options: str) -> int:
    return Config.load(None, options).resolve().topology.view_size


def test_only_elevator_between_22_and_49_nodes_has_shorter_views():
    sizes = [view_size(f"run.nodes={nodes}") for nodes in (20, 21, 22, 49, 50)]
    assert sizes == [19, 20, 10, 19, 20]
    assert view_size("run.nodes=24", "run.algorithm=gossip") == 20
    team = read_plan({"run": {"algorithm": "heal", "nodes": 24}})
    assert team.config.topology.view_size == 20


@pytest.mark.parametrize(("size", "is_given"), [(20, False), (12, True)])
def test_in_earlier_results_a_view_of_20_counts_as_automatic(size, is_given):
    config = Config.load(None, ["run.nodes=24", f"topology.view_size={size}"]).resolve()
    assert ("topology.view_size" in stored_options.given_in({}, config.stored_table())) == is_given
