"""The kinds of faults: their options in the configuration, and what each does to a run.

An entry of the fault plan (plan.py) has one of these kinds. In a cycle in which it is due, `begin`
and `hit` pass the fault to an `Injector`, which carries it out.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from pathlib import PurePath
from typing import Any, ClassVar, Protocol

from healmpi.faults import behaviours
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.behaviours.behaviour import (
    ALWAYS,
    AND,
    AS_HUB,
    COLLUDERS,
    OMNISCIENT,
    ONCE_HUB,
    OPTIONS,
)
from healmpi.faults.boundary import POINTS, START
from healmpi.settings import Section, UsageError, option, plural

NO_END = 2**31 - 1
"""Last cycle of a fault that lasts until the end of the run."""

SHORTEST = 0.001
"""Least time between repeated faults, in seconds or cycles."""

ANY, ONE, ALL = "none", "one", "all"


class Injector(Protocol):
    """What a fault can do to a run.

    All methods are called on all ranks and take effect on the rank that hosts the node.

    - nodes: number of nodes in the run
    - regions: region of each node, by name; empty if the network has none
    """

    @property
    def nodes(self) -> int: ...

    @property
    def regions(self) -> Sequence[str]: ...

    def crash(self, node: int, kind: str, detail: str) -> None:
        """Stop a node.

        - kind: the kind of fault
        - detail: one of boundary.POINTS
        """

    def replace(self, nodes: Sequence[int], kind: str) -> None:
        """Replace these nodes by new ones, all at once. nodes: ascending."""

    def lose_messages(self, share: float) -> None:
        """Lose this share of the messages in this cycle."""

    def partition(self, sides: Sequence[int | None]) -> None:
        """Partition the network for this cycle. sides: each node's part; None: it reaches all."""

    def make_byzantine(self, nodes: Sequence[int], event: Any) -> None:
        """Make these nodes attack together. event: the entry of the plan."""


class EventFields(Section):
    title: ClassVar[str] = "faults.plan"


class ShortFields(Section):
    """Base class for short options: those in the section `faults` that create a plan entry."""

    title: ClassVar[str] = "faults"


MTBF_TEXT = (
    "Simulated and real time: mean time between failures, in seconds. Crashes then recur at "
    "random times until the end of the run. Each hits a random node unless another option "
    "selects the victims. 0: one crash."
)

STATE, ASK = "state", "ask"
"""What a node restarts from, see `faults.crash_restart_from`."""

RESTART = "restart"
"""The kind of a restart in the record of faults."""

RESTART_TEXT = "Number of cycles after which a crashed node restarts. 0: never."

RESTART_S_TEXT = (
    "Simulated and real time: seconds after which a crashed node restarts, rounded to whole "
    "cycles, at least one. 0: never."
)

RESTART_FROM_TEXT = (
    "How a crashed node restarts. 'state': with the state that it had. 'ask': it has lost "
    "everything but its data, and asks other nodes for a model."
)

VICTIM_COUNT = (
    "Total number of victims when hubs are hit. Other nodes are added at random to reach it. 0: "
    "hubs only."
)
"""With the same total, an algorithm with five hubs loses as many nodes as one with one server."""


@dataclass(frozen=True, slots=True)
class Common(EventFields):
    """The fields of every entry: what happens, from when on, and to which nodes."""

    kind: str = option("crash", "The kind of fault.")
    cycle: int = option(1, "Cycle of a crash, or first cycle of the other kinds.", low=1)
    fraction: float = option(
        0.0,
        "Share of the live nodes that are affected (for churn: in each cycle), or share"
        " of the messages that are lost.",
        low=0.0,
        high=1.0,
    )
    nodes: tuple[int, ...] = option((), "Ids of the affected nodes.", low=0)
    hubs: str = option(
        ANY, "How many of the current hubs or servers are affected.", choices=(ANY, ONE, ALL)
    )
    dose: int = option(0, VICTIM_COUNT, low=0)
    best_connected: int = option(
        0,
        "Number of affected nodes, starting with those that appear in the most views; ties go to "
        "the smaller id.",
        low=0,
    )
    spare_hubs: bool = option(False, "Whether the current hubs or servers are excluded.")
    at_s: float = option(
        0.0,
        "Simulated and real time, instead of `cycle`: the first moment, in seconds since cycle 1 "
        "began. It takes effect at the nearest beginning of a cycle.",
        low=0.0,
        high=1e9,
    )
    until_s: float = option(
        0.0,
        "The second at which the fault ends, or after which crashes and churn are not repeated. "
        "0: the end of the run.",
        low=0.0,
        high=1e9,
    )
    every_s: float = option(
        0.0, "Seconds after which the fault begins again and again. 0: once.", low=0.0, high=1e9
    )


@dataclass(frozen=True, slots=True)
class Lasting(EventFields):
    """The field of entries that can last for several cycles."""

    last_cycle: int = option(
        0, "Last cycle of the kinds other than crash. 0: only `cycle`; for bursts: no end.", low=0
    )


class FaultKind:
    """A kind of fault.

    - hits_nodes: whether it has victims
    - lasts: whether it is a state that lasts for some time, not something that happens at a moment
    - Event: fields of an entry of the plan, in addition to the common ones
    - Short: options of the section `faults` that create an entry
    - first_field: name of the short option for the first cycle, without the kind's prefix
    """

    name: ClassVar[str] = ""
    hits_nodes: ClassVar[bool] = True
    lasts: ClassVar[bool] = True
    Event: ClassVar[type[Section]] = Lasting
    Short: ClassVar[type[Section]] = ShortFields
    first_field: ClassVar[str] = "first_cycle"

    @staticmethod
    def check(event: Any) -> None:
        """Raise UsageError if an entry of this kind makes no sense."""

    @staticmethod
    def check_rule(event: Any, rule: Any) -> None:
        """Raise UsageError if the entry makes no sense with this rule, a subclass of node.Rule."""

    @staticmethod
    def needs(event: Any) -> Sequence[tuple[str, str]]:
        """Return the (section, option) pairs that must be set in the configuration."""
        return ()

    @staticmethod
    def short(section: Any) -> list[dict[str, Any]]:
        """Return the entries that the short options create, as field values. Raises UsageError."""
        return []

    @staticmethod
    def is_due(event: Any, cycle: int) -> bool:
        """Whether the fault has something to do in this cycle."""
        return bool(event.cycle <= cycle <= max(event.cycle, event.last_cycle))

    @staticmethod
    def is_between_cycles(event: Any) -> bool:
        """Whether it only isolates or replaces nodes at the start of a cycle."""
        return False

    @staticmethod
    def begin(event: Any, injector: Injector, victims: Sequence[int]) -> None:
        """Start a cycle in which the event is due.

        victims: ascending; empty for kinds that have no victims.
        """

    @staticmethod
    def hit(victims: Mapping[int, Any], injector: Injector) -> None:
        """Hit all victims of this kind in a cycle. victims: the entry of each, by ascending id."""

    @staticmethod
    def where(event: Any) -> str:
        """Return what distinguishes the event besides victims and cycles, as ' (...)', or ''."""
        return ""


# The kinds, in the order in which they take effect at the start of a cycle.


class Crash(FaultKind):
    """Nodes stop, for good or until they restart (restarts.py).

    This happens at the start of a cycle or at a point inside it, see boundary.POINTS.
    """

    name: ClassVar[str] = "crash"
    lasts: ClassVar[bool] = False
    first_field: ClassVar[str] = "cycle"

    @dataclass(frozen=True, slots=True)
    class Event(EventFields):
        point: str = option(START, "Point of the cycle at which a crash happens.", choices=POINTS)
        mtbf_s: float = option(0.0, MTBF_TEXT, low=0.0, high=1e9)
        restart_after: int = option(0, RESTART_TEXT, low=0, high=NO_END)
        restart_after_s: float = option(0.0, RESTART_S_TEXT, low=0.0, high=1e9)
        restart_from: str = option(STATE, RESTART_FROM_TEXT, choices=(STATE, ASK))

    @dataclass(frozen=True, slots=True)
    class Short(ShortFields):
        crash_cycle: int = option(10, "Cycle of the crash.", low=1)
        crash_fraction: float = option(
            0.0, "Share of the live nodes that crash.", low=0.0, high=1.0
        )
        crash_nodes: tuple[int, ...] = option((), "Ids of nodes that crash.", low=0)
        crash_hubs: str = option(
            ANY, "How many of the current hubs or servers crash.", choices=(ANY, ONE, ALL)
        )
        crash_dose: int = option(0, VICTIM_COUNT, low=0)
        crash_best_connected: int = option(
            0,
            "Number of nodes that crash, starting with those that appear in the most views.",
            low=0,
        )
        crash_point: str = option(
            START, "Point of the cycle at which the nodes crash.", choices=POINTS
        )
        crash_mtbf_s: float = option(0.0, MTBF_TEXT, low=0.0, high=1e9)
        crash_restart_after: int = option(0, RESTART_TEXT, low=0, high=NO_END)
        crash_restart_after_s: float = option(0.0, RESTART_S_TEXT, low=0.0, high=1e9)
        crash_restart_from: str = option(STATE, RESTART_FROM_TEXT, choices=(STATE, ASK))

    @staticmethod
    def restarts(event: Any) -> bool:
        """Whether the victims of an entry come back."""
        return bool(event.restart_after or event.restart_after_s or event.kind in OUTAGES)

    @staticmethod
    def check(event: Any) -> None:
        _check_restart("faults.plan.", *(getattr(event, name) for name in _RESTART_FIELDS))

    @staticmethod
    def short(section: Any) -> list[dict[str, Any]]:
        if section.crash_dose and section.crash_hubs == ANY:
            allowed = "expected 0 unless faults.crash_hubs is 'one' or 'all'"
            raise section.refusal("crash_dose", allowed)
        restart = {name: getattr(section, f"crash_{name}") for name in _RESTART_FIELDS}
        _check_restart("faults.crash_", *restart.values())
        common = restart | {
            "cycle": section.crash_cycle,
            "point": section.crash_point,
            "mtbf_s": section.crash_mtbf_s,
        }
        found: list[dict[str, Any]] = []
        if section.crash_fraction > 0:
            found.append({"fraction": section.crash_fraction, "spare_hubs": section.spare_hubs})
        if section.crash_nodes:
            found.append({"nodes": section.crash_nodes, "spare_hubs": section.spare_hubs})
        if section.crash_hubs != ANY:
            found.append({"hubs": section.crash_hubs, "dose": section.crash_dose})
        if section.crash_best_connected:
            found.append({"best_connected": section.crash_best_connected})
        if section.crash_mtbf_s and not found:
            found.append({"spare_hubs": section.spare_hubs})
        return [common | one for one in found]

    @staticmethod
    def is_between_cycles(event: Any) -> bool:
        return bool(event.point == START) and not Crash.restarts(event)

    @staticmethod
    def hit(victims: Mapping[int, Any], injector: Injector) -> None:
        for node, event in victims.items():
            injector.crash(node, Crash.name, event.point)

    @staticmethod
    def where(event: Any) -> str:
        again = f"every {event.mtbf_s:g} s on average" if event.mtbf_s else ""
        point = "" if event.point == START else event.point.replace("_", " ")
        details = ", ".join(filter(None, (again, point)))
        details = "; ".join(filter(None, (details, _restart_wording(event))))
        return f" ({details})" if details else ""


_RESTART_FIELDS = ("restart_after", "restart_after_s", "restart_from")


def _check_restart(prefix: str, cycles: int, after_s: float, source: str) -> None:
    """Raise UsageError if the fields of a restart contradict each other."""
    if cycles and after_s:
        allowed = f"expected 0 if {prefix}restart_after is set; give either cycles or seconds"
        raise UsageError(f"{prefix}restart_after_s", after_s, allowed)
    if source != STATE and not (cycles or after_s):
        allowed = f"it needs {prefix}restart_after or {prefix}restart_after_s above 0"
        raise UsageError(f"{prefix}restart_from", source, allowed)


def _restart_wording(event: Any) -> str:
    if not Crash.restarts(event):
        return ""
    cycles = plural(event.restart_after, "cycle")
    after = cycles if event.restart_after else f"{event.restart_after_s:g} s"
    return f"restart after {after}{' by asking' * (event.restart_from == ASK)}"


RANDOM, INITIAL = "random", "initial"
"""The model of a newcomer, see `faults.newcomer_model`."""

REUSED, NEW = "reused", "new"
"""The id of a newcomer, see `faults.churn_ids` and node_ids.py."""

OVERALL, EACH = "overall", "each"
"""How the share of churn becomes a number of nodes, see `faults.churn_rounding`."""

AUTO, TRAIN = "auto", "train"
"""With ASK, how a newcomer begins, see `faults.newcomer_start`."""


class Churn(FaultKind):
    """Nodes leave, and new nodes replace them.

    This happens in each cycle of an interval. Newcomers take over the data of their predecessors.
    The view of a newcomer contains nodes that are alive after the crashes of the cycle.
    """

    name: ClassVar[str] = "churn"
    lasts: ClassVar[bool] = False

    @dataclass(frozen=True, slots=True)
    class Short(ShortFields):
        churn_fraction: float = option(
            0.0,
            "Share of the live nodes that are replaced in each cycle of churn.",
            low=0.0,
            high=1.0,
        )
        churn_first_cycle: int = option(10, "First cycle of churn.", low=1)
        churn_last_cycle: int = option(0, "Last cycle of churn. 0: until the end.", low=0)
        churn_ids: str = option(
            NEW,
            "Id of a newcomer, also for churn in `plan`. 'new': one that nobody knows, unless the "
            "run has fixed members. The node that has left is gone, and messages to it are lost. "
            "'reused': that of the node that it replaces, with its place in all views, so churn "
            "removes no hub.",
            choices=(REUSED, NEW),
        )
        churn_rounding: str = option(
            OVERALL,
            "How a share becomes whole nodes, also for churn in `plan`. 'overall': the total so "
            "far is rounded, which keeps the rate. 'each': every turn is rounded by itself.",
            choices=(OVERALL, EACH),
        )
        newcomer_model: str = option(
            RANDOM,
            "Model of a newcomer: 'random', or 'initial', the initial model of the node "
            "that it replaces.",
            choices=(RANDOM, INITIAL),
        )
        newcomer_start: str = option(
            AUTO,
            "How a newcomer begins, with any algorithm. 'ask': it first fetches a model from "
            "others. 'train': it trains its own at once. 'auto': as its algorithm does.",
            choices=(AUTO, ASK, TRAIN),
        )

    @staticmethod
    def short(section: Any) -> list[dict[str, Any]]:
        if section.churn_fraction <= 0:
            return []
        victims = {"fraction": section.churn_fraction, "spare_hubs": section.spare_hubs}
        return [interval(section, Churn.name, endless=True) | victims]

    @staticmethod
    def is_between_cycles(event: Any) -> bool:
        return True

    @staticmethod
    def hit(victims: Mapping[int, Any], injector: Injector) -> None:
        injector.replace(list(victims), Churn.name)


class Loss(FaultKind):
    """Messages do not arrive.

    In each cycle of an interval a share of all messages is lost. Each receiver decides for each
    message, with its random stream. With several entries in a cycle, a message must survive all of
    them. A lost message counts as sent and as dropped. Reductions among hubs lose nothing, because
    they are MPI collectives.
    """

    name: ClassVar[str] = "loss"
    hits_nodes: ClassVar[bool] = False

    @dataclass(frozen=True, slots=True)
    class Short(ShortFields):
        loss_fraction: float = option(
            0.0, "Share of the messages between nodes that are lost.", low=0.0, high=1.0
        )
        loss_first_cycle: int = option(1, "First cycle of loss.", low=1)
        loss_last_cycle: int = option(0, "Last cycle of loss. 0: until the end.", low=0)

    @staticmethod
    def check(event: Any) -> None:
        if event.fraction <= 0 or target_count(event) != 1 or event.spare_hubs or event.dose:
            cure = "set only fraction (the share of lost messages), to a value above 0"
            allowed = f"message loss has no victims; {cure}"
            raise UsageError("faults.plan", described(event), allowed)

    @staticmethod
    def short(section: Any) -> list[dict[str, Any]]:
        lasting = interval(section, Loss.name, endless=True)
        return [lasting | {"fraction": section.loss_fraction}] if section.loss_fraction > 0 else []

    @staticmethod
    def begin(event: Any, injector: Injector, victims: Sequence[int]) -> None:
        injector.lose_messages(event.fraction)


HALVES, BRIDGE, REGION = "halves", "bridge", "region"
"""How the network is partitioned. The names are those of the test tool Jepsen.

- HALVES: the nodes with the smaller ids, and the others
- BRIDGE: the same, but the last node of the first half reaches everybody
- REGION: one region of the network, and the others
"""


class Partition(FaultKind):
    """Parts of the network cannot reach each other.

    This lasts for an interval of cycles. Messages between parts count as dropped at the receiver,
    whatever the algorithm.
    """

    name: ClassVar[str] = "partition"
    hits_nodes: ClassVar[bool] = False

    @dataclass(frozen=True, slots=True)
    class Event(Lasting):
        cut: str = option(
            HALVES,
            "Kind of partition: 'halves'; 'bridge', one node reaches both halves; 'region',"
            " one region is isolated.",
            choices=(HALVES, BRIDGE, REGION),
        )
        region: str = option("", "The region that is isolated.")

    @dataclass(frozen=True, slots=True)
    class Short(ShortFields):
        partition_cut: str = option(
            "",
            "Network partition: 'halves', two halves; 'bridge', the same with one node that"
            " reaches both. Empty: none.",
            choices=("", HALVES, BRIDGE),
        )
        partition_first_cycle: int = option(10, "First cycle of the partition.", low=1)
        partition_last_cycle: int = option(20, "Last cycle of the partition.", low=1)

    @staticmethod
    def check(event: Any) -> None:
        if target_count(event) or event.spare_hubs or event.dose:
            cure = "set only kind, cut, region, and its cycles or seconds"
            raise UsageError("faults.plan", described(event), f"a partition has no victims; {cure}")
        if (event.cut == REGION) != bool(event.region):
            allowed = f"expected the name of a region if cut is {REGION!r}, otherwise empty"
            raise event.refusal("region", allowed)

    @staticmethod
    def short(section: Any) -> list[dict[str, Any]]:
        if not section.partition_cut:
            return []
        return [interval(section, Partition.name) | {"cut": section.partition_cut}]

    @staticmethod
    def begin(event: Any, injector: Injector, victims: Sequence[int]) -> None:
        if event.cut == REGION:
            injector.partition([int(name == event.region) for name in injector.regions])
            return
        half = (injector.nodes + 1) // 2
        bridge = half - 1 if event.cut == BRIDGE else None
        injector.partition(
            [None if node == bridge else int(node >= half) for node in range(injector.nodes)]
        )

    @staticmethod
    def where(event: Any) -> str:
        return f" ({event.region} cut off)" if event.cut == REGION else f" ({event.cut})"


ATTACK_ENDED = "honest again"
"""What the record of faults says about a node whose attack is over."""

STRENGTH_TEXT = (
    "Strength of an attack on models; its meaning depends on the behaviour. 0: the "
    "default of the behaviour."
)
WHOLE_MODEL_TEXT = "Whether attacks alter the whole model instead of the change made by training."
KNOWLEDGE_TEXT = (
    "Which models of the previous cycle the attackers know: 'colluders', their own; "
    "'omniscient', those of all nodes that are not Byzantine."
)
WHEN_TEXT = (
    "When Byzantine nodes attack: 'always'; 'as_hub', in cycles in which they start as hubs or "
    "servers; 'once_hub', from the first such cycle on."
)


class Byzantine(FaultKind):
    """Nodes send wrong views or models.

    They attack for an interval of cycles, then they recover. What they send is defined by
    their behaviour (behaviours/). The nodes are chosen in the first cycle. A newcomer that replaces
    one of them is honest.
    """

    name: ClassVar[str] = "byzantine"

    @dataclass(frozen=True, slots=True)
    class Event(Lasting):
        behaviour: str = option(
            "collude",
            f"Behaviour of the Byzantine nodes: {', '.join(map(repr, BEHAVIOURS))}; or several "
            f"joined by {AND!r}: 'bloc+poison' first takes hub positions, then poisons models.",
        )
        strength: float = option(0.0, STRENGTH_TEXT, low=0.0, high=1e9)
        whole_model: bool = option(False, WHOLE_MODEL_TEXT)
        knowledge: str = option(COLLUDERS, KNOWLEDGE_TEXT, choices=(COLLUDERS, OMNISCIENT))
        when: str = option(ALWAYS, WHEN_TEXT, choices=(ALWAYS, AS_HUB, ONCE_HUB))

    @dataclass(frozen=True, slots=True)
    class Short(ShortFields):
        byzantine_fraction: float = option(
            0.0, "Share of the live nodes that are Byzantine.", low=0.0, high=1.0
        )
        byzantine_nodes: tuple[int, ...] = option((), "Ids of Byzantine nodes.", low=0)
        byzantine_behaviour: str = option(
            "collude", "Behaviour of Byzantine nodes, see docs/faults.md."
        )
        byzantine_strength: float = option(0.0, STRENGTH_TEXT, low=0.0, high=1e9)
        byzantine_whole_model: bool = option(False, WHOLE_MODEL_TEXT)
        byzantine_knowledge: str = option(
            COLLUDERS, KNOWLEDGE_TEXT, choices=(COLLUDERS, OMNISCIENT)
        )
        byzantine_when: str = option(ALWAYS, WHEN_TEXT, choices=(ALWAYS, AS_HUB, ONCE_HUB))
        byzantine_first_cycle: int = option(1, "First cycle of Byzantine behaviour.", low=1)
        byzantine_last_cycle: int = option(
            0, "Last cycle of Byzantine behaviour. 0: until the end.", low=0
        )

    @staticmethod
    def check(event: Any) -> None:
        behaviours.check("faults.plan.behaviour", event.behaviour)
        # Reject options that the behaviour does not use.
        used = {name for kind in behaviours.kinds_of(event.behaviour) for name in kind.options}
        for name in described(event):
            if name in OPTIONS and name not in used:
                others = ", ".join(one for one, kind in BEHAVIOURS.items() if name in kind.options)
                allowed = f"it does not apply to behaviour = {event.behaviour!r}, only to {others}"
                raise event.refusal(name, allowed)

    @staticmethod
    def check_rule(event: Any, rule: Any) -> None:
        for kind in behaviours.kinds_of(event.behaviour):
            if needed := kind.refusal(rule):
                allowed = f"this behaviour needs {needed}; choose another behaviour or rule"
                raise event.refusal("behaviour", allowed)

    @staticmethod
    def needs(event: Any) -> Sequence[tuple[str, str]]:
        return [needed for kind in behaviours.kinds_of(event.behaviour) for needed in kind.needs]

    @staticmethod
    def short(section: Any) -> list[dict[str, Any]]:
        behaviours.check("faults.byzantine_behaviour", section.byzantine_behaviour)
        manner = {
            name: getattr(section, f"byzantine_{name}") for name in ("behaviour", "when", *OPTIONS)
        }
        common = interval(section, Byzantine.name, endless=True) | manner
        found: list[dict[str, Any]] = []
        if section.byzantine_fraction > 0:
            found.append(common | {"fraction": section.byzantine_fraction})
        if section.byzantine_nodes:
            found.append(common | {"nodes": section.byzantine_nodes})
        return found

    @staticmethod
    def is_due(event: Any, cycle: int) -> bool:
        return bool(cycle == event.cycle)

    @staticmethod
    def begin(event: Any, injector: Injector, victims: Sequence[int]) -> None:
        injector.make_byzantine(victims, event)

    @staticmethod
    def where(event: Any) -> str:
        return f" ({event.behaviour})"


CHECKED, UNCHECKED = "checked", "unchecked"
"""How traces and tables of absences are read, see `faults.tables`."""


class Trace(FaultKind):
    """Nodes crash and restart as the machines of a recorded trace did."""

    name: ClassVar[str] = "trace"
    hits_nodes: ClassVar[bool] = False

    @dataclass(frozen=True, slots=True)
    class Event(Lasting):
        file: str = option(
            "",
            "Trace of failures and repairs: a table with the columns node or machine, start, and "
            "end or duration; a JSON list of events with node_id, event_time and event_type; "
            "rows of spot machines that are added and removed; or the included 'bamboo-p3'.",
        )
        window: tuple[float, ...] = option(
            (),
            "First and last time of the trace, in its unit, that become `cycle` and `last_cycle`, "
            "or `at_s` and `until_s`. Empty: its first and last event.",
            low=-1e18,
            high=1e18,
        )
        machines: int = option(
            0,
            "Number of machines that the trace has observed, with those that never failed. 0: "
            "those that it names. If it is set, numbers in the column node are machines, not node ids.",
            low=0,
            high=10**9,
        )
        restart_from: str = option(STATE, RESTART_FROM_TEXT, choices=(STATE, ASK))

    @staticmethod
    def check(event: Any) -> None:
        _check_outages(event)
        if not event.file:
            raise event.refusal("file", "expected the file of a trace")
        if event.window and (len(event.window) != 2 or event.window[0] >= event.window[1]):
            allowed = "expected two times of the trace, the earlier one first, such as [100, 130]"
            raise UsageError("faults.plan.window", list(event.window), allowed)
        if event.last_cycle <= event.cycle and not event.until_s:
            allowed = "say when the trace ends: set last_cycle above cycle, or until_s above at_s"
            raise UsageError("faults.plan", described(event), allowed)

    @staticmethod
    def where(event: Any) -> str:
        window = " {:.12g} to {:.12g}".format(*event.window) if event.window else ""
        return f" ({PurePath(event.file).name}{window}{_asking(event)})"


class Bursts(FaultKind):
    """Nodes crash in bursts and restart, at random times.

    The defaults are fitted to the trace of InfiniteHBD (Shou et al. 2025, arXiv 2502.03885).
    """

    name: ClassVar[str] = "bursts"
    hits_nodes: ClassVar[bool] = False

    @dataclass(frozen=True, slots=True)
    class Event(Lasting):
        """The distributions of the times between faults, and of repairs."""

        mtbf_s: float = option(0.0, MTBF_TEXT, low=0.0, high=1e9)
        mtbf_cycles: float = option(
            0.0,
            "For bursts, instead of `mtbf_s`: mean number of cycles between faults.",
            low=0.0,
            high=1e9,
        )
        burst_share: float = option(
            0.125, "Share of the faults that come together with the one before.", low=0.0, high=0.99
        )
        gap_shape: float = option(
            0.65,
            "Shape of the Weibull distribution of the other times between faults. 1: exponential; "
            "less: faults cluster.",
            low=0.2,
            high=100.0,
        )
        repair_ratio: float = option(
            1.44,
            "Median time of a repair, divided by the mean time between faults. 0: no repairs.",
            low=0.0,
            high=1e9,
        )
        repair_shape: float = option(
            0.42, "Shape of the Weibull distribution of the times of repairs.", low=0.2, high=100.0
        )
        restart_from: str = option(STATE, RESTART_FROM_TEXT, choices=(STATE, ASK))

    @staticmethod
    def check(event: Any) -> None:
        _check_outages(event)
        if bool(event.mtbf_s) == bool(event.mtbf_cycles):
            allowed = "bursts need exactly one of mtbf_s and mtbf_cycles"
            raise UsageError("faults.plan", described(event), allowed)
        if event.mtbf_cycles and (event.at_s or event.until_s):
            allowed = "expected 0 with at_s or until_s; set mtbf_s instead"
            raise event.refusal("mtbf_cycles", allowed)
        name = "mtbf_s" if event.mtbf_s else "mtbf_cycles"
        if getattr(event, name) < SHORTEST:
            raise event.refusal(name, f"at least {SHORTEST}")

    @staticmethod
    def where(event: Any) -> str:
        mean = f"{event.mtbf_s:g} s" if event.mtbf_s else f"{event.mtbf_cycles:g} cycles"
        changed = described(event).items()
        shapes = "".join(f", {name} {value:g}" for name, value in changed if name in _OF_BURSTS)
        return f" (every {mean} on average{shapes}{_asking(event)})"


_OF_BURSTS = ("burst_share", "gap_shape", "repair_ratio", "repair_shape")

OUTAGES = (Trace.name, Bursts.name)
"""The kinds that stand for many crashes with restarts. The plan yields them, see outages.py."""


def _check_outages(event: Any) -> None:
    for name in described(event):
        if name in ("fraction", "nodes", "hubs", "dose", "best_connected", "spare_hubs", "every_s"):
            allowed = f"kind = {event.kind!r} chooses its own victims and moments"
            raise event.refusal(name, allowed)


def _asking(event: Any) -> str:
    return "; restart by asking" if event.restart_from == ASK else ""


FAULTS: dict[str, type[FaultKind]] = {kind.name: kind for kind in FaultKind.__subclasses__()}
"""The kinds of faults by name, in the order in which they take effect."""


# For the checks and the short options.


def described(event: Section) -> dict[str, Any]:
    """Return the fields of an entry that differ from their defaults."""
    return {
        item.name: getattr(event, item.name)
        for item in fields(event)
        if getattr(event, item.name) != item.default
    }


def target_count(event: Any) -> int:
    """Return in how many ways an entry chooses its victims."""
    return sum((event.fraction > 0, bool(event.nodes), event.hubs != ANY, event.best_connected > 0))


def interval(section: Any, kind: str, endless: bool = False) -> dict[str, Any]:
    """Return first and last cycle from the short options of a kind, as fields of an entry.

    Raises UsageError.

    endless: whether 0 as the last cycle means the end of the run.
    """
    first, last = getattr(section, f"{kind}_first_cycle"), getattr(section, f"{kind}_last_cycle")
    if last < first and (last or not endless):
        least = f"at least faults.{kind}_first_cycle ({first})"
        raise section.refusal(f"{kind}_last_cycle", f"expected {'0 or ' if endless else ''}{least}")
    return {"cycle": first, "last_cycle": last or NO_END}
