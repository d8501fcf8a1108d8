"""Figures of messages and bytes by kind, and of the load of hubs.

Averaging among hubs is not sent as messages. It is counted as the equivalent point-to-point
messages.
"""

from collections.abc import Iterator, Sequence

import numpy as np

from healmpi_analysis import metrics, statistics
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import Picture, pictures
from healmpi_analysis.formatting import size
from healmpi_analysis.groups import Group
from healmpi_analysis.records import Record

# fmt: off
FAMILIES = {
    "overlay": ("cache_request", "cache_reply", "backward_request", "backward_reply", "hubs_request", "hubs_reply",
                "news_request", "news_reply"),
    "models": ("model",),
    "global models": ("global_model", "standby_model"),
    "agreement of hubs": ("group_propose", "group_promise", "group_commit"),
    "averaging among hubs": ("group_reduction",),
}
# fmt: on
"""Kinds of messages that are shown together.

Other kinds count as 'models' if they contain a model, otherwise as 'other'.
"""

OTHER = "other"
MOST_ROWS = 10


def by_kind(groups: Sequence[Group]) -> Iterator[Picture]:
    """One bar per group, divided by kind of message."""

    def drawn(mine: Sequence[Group]) -> Picture:
        figure, panels = style.stacked(2, 0.75 + 0.36 * len(mine), share=False, legend_rows=2)
        for axes, what, scale, unit in (
            (panels[0], "kind_messages", 1, "messages"),
            (panels[1], "kind_bytes", 1e6, "MB"),
        ):
            table = np.array([families(group, what) / scale for group in mine])
            parts = dict(zip((*FAMILIES, OTHER), table.T, strict=True))
            style.stacked_bars(axes, parts, 0.34, empty=False)
            style.name_rows(axes, [group.label for group in mine])
            axes.set(xlabel=f"{unit} per cycle", xlim=(0, None))
        style.legend_below(figure, panels[:1], columns=2)
        return Picture(figure, "Sent by all nodes together; mean over cycles and seeds.")

    pieces = style.chunks(groups, MOST_ROWS)
    return pictures("traffic_kinds", "Traffic by kind of message", pieces, drawn)


def families(group: Group, what: str) -> np.ndarray:
    """Return the traffic per cycle by family, then 'other'."""
    found = []
    for run in group.one_of_each_seed:
        sums = dict.fromkeys((*FAMILIES, OTHER), 0.0)
        for kind, amounts in zip(run.facts.kinds, getattr(run, what).T, strict=True):
            sums[_family(kind, run)] += amounts.mean() if len(amounts) else 0.0
        found.append(list(sums.values()))
    return np.mean(found, axis=0)


def _family(kind: str, run: Record) -> str:
    unknown = "models" if kind in run.facts.model_kinds else OTHER
    return next((name for name, kinds in FAMILIES.items() if kind in kinds), unknown)


def load(groups: Sequence[Group]) -> Iterator[Picture]:
    """One row per group with hubs, with joined marks for a hub and another node."""

    def drawn(mine: Sequence[Group]) -> Picture:
        figure, panels = style.stacked(2, 0.75 + 0.34 * len(mine), share=False, legend_rows=1)
        for axes, what in zip(panels, ("messages", "bytes"), strict=True):
            for row, group in enumerate(mine):
                pairs = [metrics.load(run, what) for run in group.one_of_each_seed]
                hub, other = (statistics.mean(side) for side in zip(*pairs, strict=True))
                names = ("a hub", "another node") if row == 0 else (None, None)
                axes.plot([other, hub], [row, row], color="#b5b5b5", linewidth=1.5, zorder=1)
                axes.plot(hub, row, "D", color=style.COLOURS[1], markersize=6, label=names[0])
                axes.plot(other, row, "o", color=style.COLOURS[0], markersize=6, label=names[1])
            style.name_rows(axes, [group.label for group in mine])
            style.logarithmic(axes, x=True)
            axes.set_xlabel(f"{what} per cycle, sent and accepted")
            low, high = axes.get_xlim()
            axes.set_xlim(10 ** np.floor(np.log10(low)), 10 ** np.ceil(np.log10(high)))
        panels[1].xaxis.set_major_formatter(lambda value, _: size(value))
        figure.legend(*panels[0].get_legend_handles_labels(), loc="outside lower left", ncols=2)
        return Picture(figure, "Mean over cycles, nodes and seeds; logarithmic axis.")

    with_hubs = [
        group for group in groups if any(metrics.load(run, "messages")[0] > 0 for run in group.runs)
    ]
    pieces = style.chunks(with_hubs, MOST_ROWS)
    return pictures("load", "Load of hubs and of other nodes", pieces, drawn)
