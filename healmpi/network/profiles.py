"""Network profiles: regions, latencies, rates and loss.

A profile is a TOML file with these fields:

    regions = ["a", "b"]                  names
    shares = [0.7, 0.3]                   share of the nodes in each region; equal if missing
    latency_ms = [[0.1, 40], [40, 0.1]]   one way, from region to region; or latency_csv = "FILE",
                                          the same as a table, in the folder of the profile
    jitter_ms = 2, jitter = "normal"      random addition to the latency
    rate_mbit = [[1000, 50], [50, 1000]]  between two nodes of these regions
    loss = 0.01                           share of all messages that are lost
    gemodel = [p, r, 1-h, 1-k]            Gilbert-Elliott model for each directed link
    unreachable = 0.8                     share of the nodes that accept no connections

Two pairs of fields can replace rate_mbit. up_mbit = [20, 10] and down_mbit have a rate for each
region. device_up_mbit = [1, 10, 100] and device_down_mbit have the minimum, median and maximum of
the random rates of the nodes.

The names are those of netem, and matrices are symmetric. Shipped profiles are in
`network/shipped/`.
"""

import itertools
import math
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, replace
from importlib import resources
from pathlib import Path
from typing import Any

from healmpi.files.text_tables import dialect, limits
from healmpi.settings import Section, UsageError, from_table, option, read_toml

SHIPPED = resources.files("healmpi") / "network" / "shipped"

NONE, UNIFORM = "none", "uniform"

JITTERS = ("uniform", "normal", "pareto")

MOST_REGIONS = 1000
LARGEST_CSV_MB = 20
"""That leaves 20 characters for each pair of regions."""


RATES = ("up_mbit", "down_mbit", "device_up_mbit", "device_down_mbit")

EXCLUSIVE_RATES = (
    *(("rate_mbit", name) for name in RATES),
    ("device_up_mbit", "up_mbit"),
    ("device_down_mbit", "down_mbit"),
)
LEAST_MBIT = 1e-6

Matrix = tuple[tuple[float, ...], ...]


@dataclass(frozen=True, slots=True)
class Network(Section):
    """A network, as a profile describes it."""

    title_text: str = option("", "Description of the network.")
    source: str = option("", "Source of its values.")
    regions: tuple[str, ...] = option((), "Names of the regions.")
    shares: tuple[float, ...] = option(
        (), "Share of the nodes in each region; equal if missing.", low=0.0
    )
    latency_ms: Matrix = option((), "One-way latency from region to region.")
    latency_csv: str = option("", "File with latency_ms as a table, in the folder of the profile.")
    jitter_ms: float = option(
        0.0,
        "Size of the random extra latency: the maximum for 'uniform', sigma for 'normal', the "
        "scale for 'pareto'.",
        low=0.0,
        high=1e6,
    )
    jitter: str = option("uniform", "Distribution of the jitter.", choices=JITTERS)
    rate_mbit: Matrix = option((), "Rate between two nodes of these regions.")
    up_mbit: tuple[float, ...] = option(
        (), "Uplink rate of the nodes in each region.", low=LEAST_MBIT, high=1e9
    )
    down_mbit: tuple[float, ...] = option(
        (), "Downlink rate of the nodes in each region.", low=LEAST_MBIT, high=1e9
    )
    device_up_mbit: tuple[float, ...] = option(
        (),
        "Minimum, median and maximum of the nodes' random uplink rates.",
        low=LEAST_MBIT,
        high=1e9,
    )
    device_down_mbit: tuple[float, ...] = option(
        (),
        "Minimum, median and maximum of the nodes' random downlink rates.",
        low=LEAST_MBIT,
        high=1e9,
    )
    loss: float = option(0.0, "Share of all messages that are lost.", low=0.0, high=1.0)
    gemodel: tuple[float, ...] = option(
        (), "Gilbert-Elliott model of loss: p, r, 1-h, 1-k.", low=0.0, high=1.0
    )
    unreachable: float = option(
        0.0, "Share of the nodes that accept no connections.", low=0.0, high=1.0
    )

    def __post_init__(self) -> None:
        Section.__post_init__(self)
        self._check_regions()
        for name, least in (("latency_ms", 0.0), ("rate_mbit", LEAST_MBIT)):
            self._check_matrix(name, getattr(self, name), least)
        for name in ("device_up_mbit", "device_down_mbit"):
            three = getattr(self, name)
            if three and (len(three) != 3 or list(three) != sorted(three)):
                allowed = "expected three ascending numbers: minimum, median, maximum"
                raise self.refusal(name, allowed)
        for name, other in EXCLUSIVE_RATES:
            if getattr(self, name) and getattr(self, other):
                allowed = "expected only one of the two, since a link has one rate"
                raise UsageError(name, f"together with {other}", allowed)
        if self.gemodel and len(self.gemodel) != 4:
            raise self.refusal("gemodel", "expected four numbers: p, r, 1-h, 1-k")

    def _check_regions(self) -> None:
        count = len(self.regions)
        if not 1 <= count <= MOST_REGIONS or len(set(self.regions)) < count:
            allowed = f"expected 1 to {MOST_REGIONS} different names"
            raise UsageError("regions", f"{count} names", allowed)
        for name in ("shares", "up_mbit", "down_mbit"):
            if len(getattr(self, name)) not in (0, count):
                allowed = f"expected one number for each of the {count} regions"
                raise UsageError(name, f"{len(getattr(self, name))} numbers", allowed)
        if self.shares and not sum(self.shares) > 0:
            raise self.refusal("shares", "expected at least one share above 0")

    def _check_matrix(self, name: str, matrix: Matrix, least: float) -> None:
        count = len(self.regions)
        if not matrix and name != "latency_ms":
            return
        if len(matrix) != count or any(len(row) != count for row in matrix):
            allowed = f"expected a square matrix with a row for each of the {count} regions"
            raise UsageError(name, f"{len(matrix)} rows", allowed)
        for one, row in enumerate(matrix):
            for other, value in enumerate(row):
                where = f"{name} from {self.regions[one]} to {self.regions[other]}"
                if not least <= value <= 1e9:
                    raise UsageError(where, value, f"at least {least:g} and at most 1e9")
                if value != matrix[other][one]:
                    allowed = (
                        f"expected the same as in the other direction ({matrix[other][one]:g})"
                    )
                    raise UsageError(where, value, allowed)

    def placed(self, nodes: int) -> list[int]:
        """The region of each node.

        Each region gets a block of consecutive ids, as ranks do, so that few ranks have nodes in
        several regions.
        """
        shares = self.shares or (1.0,) * len(self.regions)
        total = sum(shares)
        ends = (round(nodes * so_far / total) for so_far in itertools.accumulate(shares))
        found: list[int] = []
        for region, end in enumerate(ends):
            found += [region] * (end - len(found))
        return found

    def unreachable_among(self, nodes: int, servers: Collection[int] = ()) -> frozenset[int]:
        """The nodes that accept no connections: the last of each region, never 0 or a server."""
        if not self.unreachable:
            return frozenset()
        sizes = Counter(self.placed(nodes)).values()
        depth = [place / size for size in sizes for place in range(size)]
        candidates = [node for node in range(1, nodes) if node not in servers]
        candidates.sort(key=lambda node: (depth[node], node), reverse=True)
        return frozenset(candidates[: round(self.unreachable * nodes)])


def shipped() -> list[str]:
    """Names of the profiles that are shipped with healmpi."""
    return sorted(
        path.name.removesuffix(".toml") for path in SHIPPED.iterdir() if path.name.endswith(".toml")
    )


NAMES = (NONE, UNIFORM, *shipped())
"""Values of network.profile that are not files."""


def load(name: str, path: Path) -> Network:
    """The shipped profile with this name, or the one in the file `path`. Raises UsageError."""
    place: Any = SHIPPED / f"{name}.toml" if name in shipped() else path
    allowed = (
        f"expected {NONE!r}, {UNIFORM!r}, one of {', '.join(shipped())}, or a TOML file ({{}})"
    )
    table = read_toml("network.profile", place, missing=allowed)
    table = {("title_text" if key == "title" else key): value for key, value in table.items()}
    try:
        if table.get("latency_csv"):
            if "latency_ms" in table:
                allowed = "expected only one of the two"
                raise UsageError("latency_csv", "together with latency_ms", allowed)
            table["latency_ms"] = _csv(place.parent / str(table["latency_csv"]))
        return from_table(Network, table, "")
    except UsageError as error:
        field, value, allowed = error.args
        allowed = allowed.replace("title_text", "title")
        raise UsageError(f"network.profile {name}: {field}", value, allowed) from None


def _csv(path: Path) -> list[list[float]]:
    """A matrix from a CSV file without column names. Raises UsageError."""
    try:
        limits.read_within(path, LARGEST_CSV_MB)
        with dialect.opened(path) as table:
            return [[table.number(cell) for cell in line.cells] for line in table.lines]
    except OSError as error:
        allowed = f"expected a file that can be read ({error.strerror or error})"
    except ValueError as error:
        allowed = f"expected only numbers, separated by commas ({error})"
    raise UsageError("latency_csv", path.name, allowed)


def chosen(section: Any, path: Path) -> Network | None:
    """The network of a run; None if every message takes one tick.

    - section: the `network` section of the configuration
    - path: location of the profile, if it is a file

    Raises UsageError.
    """
    if 0 < section.server_mbit < LEAST_MBIT:
        raise section.refusal("server_mbit", f"expected 0, or at least {LEAST_MBIT:g}")
    if section.profile == NONE:
        if not (section.loss or section.gemodel or section.unreachable):
            return None
        found = alike(0.0, 0.0, 0.0)
    elif section.profile == UNIFORM:
        if 0 < section.rate_mbit < LEAST_MBIT:
            raise section.refusal("rate_mbit", f"expected 0, or at least {LEAST_MBIT:g}")
        found = alike(section.latency_ms, section.jitter_ms, section.rate_mbit)
    else:
        found = load(section.profile, path)
    loss = 1.0 - (1.0 - found.loss) * (1.0 - section.loss)
    gemodel = tuple(section.gemodel) or found.gemodel
    unreachable = section.unreachable or found.unreachable
    return replace(found, loss=loss, gemodel=gemodel, unreachable=unreachable)


def alike(latency_ms: float, jitter_ms: float, rate_mbit: float) -> Network:
    """A network with one region, in which all links are equal.

    rate_mbit: 0 for no limit
    """
    rates = (rate_mbit,) if rate_mbit else ()
    return Network(
        regions=("everywhere",),
        latency_ms=((latency_ms,),),
        jitter_ms=jitter_ms,
        up_mbit=rates,
        down_mbit=rates,
    )


def ticks(milliseconds: float) -> int:
    """Convert milliseconds to ticks, at least one, since a message cannot arrive instantly."""
    return max(1, math.ceil(1000.0 * milliseconds - 1e-9))
