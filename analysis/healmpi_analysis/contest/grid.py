"""Place races on the map: a row for each network, and a column for each rate of faults.

Both axes are measured. Faults that aim at hubs, and those that hit no single node, such as a
partition, have no rate that is the same for all algorithms. Their races are on the map only if the
task has no random crashes or churn.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from healmpi_analysis import statistics
from healmpi_analysis.contest.races import UNREACHABLE
from healmpi_analysis.contest.results import Contest, Result
from healmpi_analysis.records import by
from healmpi_analysis.scenario import FAULT_FREE

MOST_RACES = 60

_SIMILAR = 2.0
"""Different plans of faults can share a column if their rates are within this factor."""


@dataclass(frozen=True, slots=True)
class Network:
    """A row of the map.

    - link_spread: median of Record.link_spread
    - round_s: length of a round of the fastest algorithm, in the race with the fewest faults
    """

    name: str
    link_spread: float
    round_s: float
    results: tuple[Result, ...]


@dataclass(frozen=True, slots=True)
class Cell:
    """A race on the map. faults_per_round: nodes that crash or are replaced in Network.round_s."""

    result: Result
    row: int
    faults_per_round: float


@dataclass(frozen=True, slots=True)
class Grid:
    """The rows and columns of the map, the easiest first. A column may lack some rows."""

    networks: list[Network]
    columns: list[list[Cell]]

    @property
    def results(self) -> list[Result]:
        return [cell.result for column in self.columns for cell in column]


def grid_of(contest: Contest) -> Grid:
    """Return the map of the task with the most races."""
    results = max(by(contest.results, lambda result: result.race.task).values(), key=len)
    if random := [result for result in results if result.race.has_random_faults]:
        results = [result for result in results if result.race.plan == FAULT_FREE] + random
    rows = by(results[:MOST_RACES], lambda result: result.race.surroundings)
    networks = sorted(map(_network, rows.values()), key=_difficulty)
    cells = [
        Cell(result, row, result.race.faults_per_s * network.round_s)
        for row, network in enumerate(networks)
        for result in network.results
    ]
    return Grid(networks, _columns(cells))


def _network(results: Sequence[Result]) -> Network:
    calmest = min(results, key=_unrest)
    return Network(
        name=max((result.race.network for result in results), key=len),
        link_spread=statistics.median([run.link_spread for run in calmest.race.runs]),
        round_s=calmest.entries[0].round_s,
        results=tuple(results),
    )


def _unrest(result: Result) -> tuple[bool, float]:
    return result.race.plan != FAULT_FREE, result.race.faults_per_s


def _difficulty(network: Network) -> tuple[float, float]:
    link_spread = round(network.link_spread, 1) if network.link_spread > 1 else 1.0
    return network.results[0].race.runs[0].config.get(UNREACHABLE) or 0.0, link_spread


def _columns(cells: Sequence[Cell]) -> list[list[Cell]]:
    """Give each plan of faults a column, unless the networks have different rates of them."""
    plans = by(cells, lambda cell: cell.result.race.plan)
    longest_row = max(map(len, by(cells, lambda cell: cell.row).values()))
    if len(plans) == longest_row or not any(cell.result.race.has_random_faults for cell in cells):
        return sorted(plans.values(), key=lambda column: _unrest(column[0].result))

    columns: list[list[Cell]] = []
    for cell in sorted(cells, key=lambda cell: cell.faults_per_round):
        if not columns or not _fits(cell, columns[-1]):
            columns.append([])
        columns[-1].append(cell)
    return columns


def _fits(cell: Cell, column: Sequence[Cell]) -> bool:
    is_free = all(other.row != cell.row for other in column)
    return is_free and cell.faults_per_round <= _SIMILAR * column[0].faults_per_round
