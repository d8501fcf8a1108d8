"""The options of a Peer, each declared once.

The checks (options.py, algorithms.py), the description that peers compare (protocol/description.py)
and the table in docs/peer-options.md follow from OPTIONS.

Most of them are options of a run too, and take their type and limits from its sections
(config/protocol/sections.py). A declaration here says only what differs in a Peer.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from healmpi.algorithms.allreduce.rule import AllReduce
from healmpi.algorithms.codecs.changes import CODECS
from healmpi.algorithms.codecs.codec import INT2, INT4, TOPK
from healmpi.algorithms.heal.settings import AT_RANDOM
from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.config.protocol.catalogue import ALGORITHMS, CUSTOM, RULES, TOPOLOGIES
from healmpi.config.protocol.sections import PROTOCOL_SECTIONS, REALTIME
from healmpi.overlay.elevator.node import NO_SCORE
from healmpi.settings import UsageError

Table = Mapping[str, Any]
"""Options as the user has given them: section -> name -> value."""

AUTO = "auto"
"""The value with which the team decides."""

SCALED = "scaled"
MEAN = "mean"

STREAMED = "streamed"
"""The default algorithm, which only a Peer has. It takes the options of `heal-fast`.

`heal-fast` is also its released name, which messages and checkpoints keep.
"""

ALL_REDUCE = AllReduce.name
"""The name of all-reduce, which a Peer runs as the streamed round with all peers as equal hubs."""

PUBLISHED = "published"
"""HEAL's round as published, which a Peer runs if the streamed round cannot follow an option."""


class Fixed(NamedTuple):
    """The only value of an option that a peer can follow, and why."""

    value: Any
    why: str


class PeerOption(NamedTuple):
    """One option, or with a name such as `privacy.*` all those of a section.

    - meaning: for docs/peer-options.md; empty if docs/reference.md says enough
    - default: None: that of a run
    - streamed_default: replaces it in the streamed round, once the options are resolved
    - shown_default: the default in words, if its value says too little
    - choices, expected: the allowed values, and the refusal of others; empty: those of a run
    - own_values: those that only a Peer has -> what the topology and the rule get; None: nothing
    - if_zero: the refusal of 0, which a run allows
    - read_by: STREAMED if that round reads this option of a rule, PUBLISHED if it cannot follow it
    - entry, as_text: the name and the text of an entry of its own in the description of a team
    """

    name: str
    meaning: str = ""
    default: Any = None
    streamed_default: Any = None
    shown_default: str = ""
    choices: tuple[Any, ...] = ()
    expected: str = ""
    own_values: Mapping[Any, Any] = {}
    if_zero: str = ""
    fixed: Fixed | None = None
    read_by: str = ""
    entry: str = ""
    as_text: Callable[[Any], str] = json.dumps

    @property
    def title(self) -> str:
        """That of its section."""
        return self.name.partition(".")[0]

    @property
    def field(self) -> str:
        """Its name within its section."""
        return self.name.partition(".")[2]

    def is_in(self, table: Table) -> bool:
        section = table.get(self.title)
        return isinstance(section, Mapping) and self.field in section

    def value_in(self, table: Table) -> Any:
        return table[self.title][self.field] if self.is_in(table) else self.default

    def allows(self, value: Any) -> bool:
        """Whether a value is among the choices. 1 does not count as true."""
        return any(isinstance(value, type(choice)) and value == choice for choice in self.choices)

    def refusal(self, value: Any) -> UsageError:
        return UsageError(self.name, value, self.expected)


def _open_algorithms() -> list[str]:
    """The algorithms whose nodes can come and go."""
    names = []
    for name, algorithm in ALGORITHMS.items():
        topology = TOPOLOGIES[algorithm.topology]
        rule = RULES[algorithm.rule]
        if name == ALL_REDUCE or (topology.open_membership and rule.open_membership):
            names.append(name)
    return [*names, STREAMED]


ALGORITHM = PeerOption(
    "run.algorithm",
    "[Who the hubs are](#algorithms).",
    default=STREAMED,
    choices=(*ALGORITHMS, CUSTOM, STREAMED),  # algorithms.py checks the resolved topology and rule
    expected=f"expected in a Peer one whose nodes can come and go: {', '.join(_open_algorithms())}",
    own_values={STREAMED: HealFast.name, ALL_REDUCE: HealFast.name},
)
CODEC = PeerOption(
    "rule.codec",
    'The quantization. With `"auto"` the team [chooses it](teams.md#the-pace). A fixed one is '
    '`"none"` for float32, `"bf16"`, `"int8"`, `"int4"` or `"int2"`.',
    default=AUTO,
    choices=(AUTO, *CODECS, TOPK),  # algorithms.py refuses the last in a streamed round
    expected=f"expected one of {', '.join((AUTO, *CODECS))} in a Peer",
    own_values=dict.fromkeys((AUTO, INT4, INT2)),
    read_by=STREAMED,
    entry="the precision of changes",
    as_text=str,
)
LOCAL_STEPS = PeerOption(
    "learner.local_steps",
    "The steps that the fastest peer makes between two rounds, as in classic local SGD. If it is "
    "set, a busy processor adds no pause.",
    default=20,
    streamed_default=1,
    shown_default="unset",
    if_zero="expected at least 1 in a Peer",
)
PERIOD = PeerOption(
    "clock.period_s",
    "The same as a time: the least seconds between two rounds.",
    default=0.25,
    streamed_default=0,
    shown_default="unset",
    if_zero="expected more than 0 in a Peer",
)
STEP = PeerOption(
    "rule.step",
    '[The team\'s step](teams.md#the-teams-step): `"scaled"` to the size of the team, or the plain '
    '`"mean"` of unchanged steps.',
    default=AUTO,
    choices=(AUTO, SCALED, MEAN),
    expected=f"expected '{AUTO}', '{SCALED}' or '{MEAN}'",
    own_values=dict.fromkeys((AUTO, SCALED, MEAN)),
    entry="rule.step",
)
CONTROL_VARIATES = PeerOption(
    "rule.control_variates",
    "Whether peers [correct their gradients](teams.md#peers-with-their-own-data): true or false.",
    default=AUTO,
    choices=(AUTO, True, False),
    expected=f"expected '{AUTO}', true or false",
    own_values=dict.fromkeys((AUTO, True, False)),
    entry="the use of control variates",
)
HUB_SHARE = PeerOption(
    "topology.hub_share",
    "The largest fraction of the members that are hubs.",
    streamed_default=1.0,  # no peer need be kept in reserve
)

_OF_THE_PUBLISHED_ROUND = """
fanout delta_ticks group_attempts hub_exchange confirm_commits late quorum outer_memory hub_average
client_average
"""

_NO_LIFT = Fixed(0, "Lift draws from a fixed list of nodes")

OPTIONS = (
    ALGORITHM,
    PeerOption(
        "run.nodes",
        "Other options take their defaults from this number. It is not the size of the team.",
        default=64,
    ),
    CODEC,
    LOCAL_STEPS,
    PERIOD,
    PeerOption(
        "clock.slack_ms",
        "The milliseconds that a hub waits beyond the measured times of steps and transfers.",
        default=100.0,
        if_zero="expected more than 0 in a Peer",
    ),
    PeerOption(
        "rule.weighting",
        'With `"samples"`, shares follow `peer.step(samples=...)`.',
        shown_default="equal shares",
        read_by=STREAMED,
    ),
    STEP,
    CONTROL_VARIATES,
    PeerOption(
        "rule.outer",
        'An outer optimizer: `"momentum"`, or `"nesterov"` as in DiLoCo. Rounds then last '
        f"{LOCAL_STEPS.default} steps by default.",
        read_by=STREAMED,
    ),
    PeerOption(
        "rule.outer_rate",
        "Its learning rate.",
        shown_default='1; 0.7 with `"nesterov"`',
        read_by=STREAMED,
    ),
    PeerOption(
        "rule.outer_momentum", "Its momentum. [Try less](pays.md#learning-rates).", read_by=STREAMED
    ),
    PeerOption(
        "rule.average",
        'How a hub combines changes. [Others](reference.md#section-rule), such as `"median"`, are '
        "robust against outliers.",
        read_by=STREAMED,
    ),
    PeerOption("rule.average_options", read_by=STREAMED),
    PeerOption("topology.most_hubs", "The largest number of hubs."),
    HUB_SHARE,
    PeerOption(
        "topology.by_capacity", "Whether the hubs' loads [follow their links](teams.md#bad-links)."
    ),
    PeerOption(
        "topology.view_size",
        "With how many other members each one stays in touch, beside the hubs and the leader.",
    ),
    PeerOption(
        "model.local",
        "[Layers that stay at home](peer-privacy.md#layers-that-stay-at-home).",
        shown_default="none",
    ),
    *(PeerOption(f"rule.{name}", read_by=PUBLISHED) for name in _OF_THE_PUBLISHED_ROUND.split()),
    # The user's loop goes on while its node waits, so waiting costs nothing. Custom rules use this.
    PeerOption("rule.longest_wait", default=1e6),
    PeerOption("rule.probe_share", default=0.25),
    PeerOption("rule.failures_abort", default=False),  # only simulated links have it
    PeerOption("rule.keeps_answers", default=False),
    PeerOption(
        "rule.hubs_train", default=True, fixed=Fixed(True, "your loop trains whatever its role")
    ),
    PeerOption("rule.participation", fixed=Fixed(1.0, "all peers take part")),
    # A peer cannot change these three, see ONLY_OF_RUNS.
    PeerOption("rule.hub_choice", default=AT_RANDOM),
    PeerOption("rule.trains_ahead", default=False),
    PeerOption("elevator.hub_score", default=NO_SCORE),
    PeerOption("elevator.lift_cycle", fixed=_NO_LIFT),
    PeerOption("elevator.lift_every", fixed=_NO_LIFT),
    PeerOption(
        "topology.heals",
        default=False,
        fixed=Fixed(False, "the members of a team find each other again by themselves"),
    ),
    PeerOption("topology.*"),
    PeerOption("rule.*"),
    PeerOption(
        "privacy.*",
        "[Differential privacy](peer-privacy.md). The model is then one fragment, so one hub's link "
        "carries all changes.",
        shown_default="none",
    ),
    *(PeerOption(f"{title}.*") for title in sorted(TOPOLOGIES.keys() & PROTOCOL_SECTIONS.keys())),
)
"""All that a Peer takes. Checkpoints store the entries of a description in this order."""

BY_NAME = {option.name: option for option in OPTIONS}

WHOLE_SECTIONS = [option.title for option in OPTIONS if option.field == "*"]

ONLY_OF_RUNS = (
    "rule.server_draws",
    "rule.hub_choice",
    "rule.trains_ahead",
    "elevator.hub_score",
    "elevator.hub_margin",
)
"""Options in these sections that a Peer does not take."""


def has_effect(title: str, name: str) -> bool:
    """Whether a Peer takes this option."""
    option = f"{title}.{name}"
    return (title in WHOLE_SECTIONS or option in BY_NAME) and option not in ONLY_OF_RUNS


def taken_names() -> list[str]:
    """The names of all options, with a section that is taken as a whole as one name."""
    singles = [option.name for option in OPTIONS if option.title not in WHOLE_SECTIONS]
    return [*singles, *(f"{title}.*" for title in WHOLE_SECTIONS)]


def check_choices(table: Table) -> None:
    """Raise UsageError for a value that is not among the choices of its option."""
    for option in OPTIONS:
        if option.choices and not option.allows(value := option.value_in(table)):
            raise option.refusal(value)


def shared_options(table: Table, title: str) -> Iterator[tuple[str, Any]]:
    """The names and values in a section that mean the same in a Peer as in a run."""
    for name, value in table.get(title, {}).items():
        option = BY_NAME.get(f"{title}.{name}")
        if not (option and option.own_values and value in option.own_values):
            yield name, value


def protocol_table(table: Table) -> dict[str, Any]:
    """The options of the topology and the rule that a Peer runs, as a run would state them.

    A section that is no table is passed on, for the sections of a run to refuse.
    """
    sections = {
        title: dict(shared_options(table, title)) if isinstance(section, Mapping) else section
        for title, section in table.items()
    }
    implied: dict[tuple[str, str], Any] = {("clock", "kind"): REALTIME}
    for option in OPTIONS:
        value = option.value_in(table)
        stated = option.own_values.get(value) if option.own_values else option.default
        implied[option.title, option.field] = stated
    for (title, name), value in implied.items():
        if value is not None and isinstance(sections.setdefault(title, {}), dict):
            sections[title].setdefault(name, value)
    return sections
