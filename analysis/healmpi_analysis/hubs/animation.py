"""Choose and pack what animation.js shows of a run: a frame for each cycle, with nodes and links.

The size is bounded: beyond MOST_NODES, MOST_FRAMES and MOST_LINKS, a sample is shown, and the notes
say so. A frame has links only if the file records the views of its cycle, or if they never change.
"""

import base64
from typing import Any, NamedTuple

import numpy as np

from healmpi_analysis.formatting import capitalized, score_number, with_unit
from healmpi_analysis.hubs.story import Story, named
from healmpi_analysis.hubs.timeline import Block, blocks, ids
from healmpi_analysis.metrics import of_held_models
from healmpi_analysis.records import Record
from healmpi_analysis.recovery import Episode, episodes
from healmpi_analysis.results.curves import Attacks
from healmpi_analysis.source import Source, open_source
from healmpi_analysis.statistics import evenly
from healmpi_analysis.topology import overlay

MOST_NODES, MOST_FRAMES, MOST_LINKS = 120, 120, 600
"""A link takes two bytes, so MOST_NODES must not exceed 256."""

_BEFORE, _AFTER = 5, 30
"""Cycles around the crash of the story that all get a frame."""

_BITS = ("alive", "hub", "crashed", "restarted", "replaced")
"""Fields of Block in the byte of a node, from the lowest bit. animation.js has the same order."""

_EVENTS = {"crashed": "Crashed", "restarted": "Restarted", "replaced": "Joined anew"}
_NO_LINKS = " Links were not recorded in this cycle."
_FAULTS = {"partition": "The network is partitioned.", "loss": "Messages get lost."}


class Animation(NamedTuple):
    """The animation of a run.

    data is the argument of the player, for JSON:

    - nodes: ids of the nodes that are shown
    - start: index of the frame that is shown first
    - frames: each has `cycle`, `text`, `states` (a byte for each node, see _BITS) and `links` (two
      bytes for each, indices of `nodes`; None if not recorded). Bytes are in base64

    notes: sentences on what is left out
    absent: the events of _EVENTS that no frame has
    """

    data: dict[str, Any]
    notes: list[str]
    absent: set[str]


def animation_of(story: Story) -> Animation:
    """Read the frames of a run. Raises AnalysisError."""
    run, nodes, faults = story.run, _nodes(story), episodes(story.run)
    frames, sampled, absent = [], False, set(_EVENTS)
    attacks = Attacks(run.faults, run.facts.nodes)
    with open_source(run.path) as source:
        views = _views(run, source)
        rows = _rows(story, views)
        for block in blocks(source):
            for row in rows[(rows >= block.start) & (rows < block.start + len(block.hub))]:
                now = Block(row, *(table[row - block.start] for table in block[1:]))
                cycle, links = int(run.cycles[row]), None
                if cycle in views:
                    found = _links(source.views(views[cycle]), now, nodes)
                    links, sampled = _packed(found[:MOST_LINKS]), sampled or len(found) > MOST_LINKS
                states = sum(getattr(now, name)[nodes] << bit for bit, name in enumerate(_BITS))
                absent -= {name for name in _EVENTS if getattr(now, name)[nodes].any()}
                text = _text(run, now, faults, attacks) + (_NO_LINKS if links is None else "")
                frames.append(
                    {"cycle": cycle, "text": text, "states": _packed(states), "links": links}
                )
    crash = story.timeline.row
    start = 0 if crash is None else int(np.searchsorted(rows, crash - 1))
    # A frame with links makes the better first picture, if there is one shortly before.
    earlier = range(start, max(-1, start - _BEFORE), -1)
    start = next((one for one in earlier if frames[one]["links"] is not None), start)
    notes = []
    if len(nodes) < run.facts.nodes:
        notes.append(f"Only {len(nodes)} of the {run.facts.nodes} nodes are drawn, hubs first.")
    if len(rows) < len(run.cycles):
        notes.append(
            f"Only {len(rows)} of the {len(run.cycles)} cycles and their events are shown."
        )
    if sampled:
        notes.append(f"At most {MOST_LINKS} links are drawn, those of hubs first.")
    if any(frame["links"] is None for frame in frames):
        notes.append("The option results.views_every says in which cycles links are recorded.")
    return Animation({"nodes": nodes.tolist(), "start": start, "frames": frames}, notes, absent)


def _packed(numbers: Any) -> str:
    return base64.b64encode(np.asarray(numbers, np.uint8).tobytes()).decode()


def _nodes(story: Story) -> np.ndarray:
    """Return the ids to show, ascending: hubs take up to half, and the others are evenly spaced."""
    hubs = story.hubs[: MOST_NODES // 2]
    others = np.setdiff1d(np.arange(story.run.facts.nodes), hubs)
    return np.union1d(hubs, evenly(others, MOST_NODES - len(hubs)))


def _views(run: Record, source: Source) -> dict[int, int]:
    """Return cycle -> index of the recorded views that hold in it."""
    recorded, cycles = source.view_cycles().tolist(), run.cycles.tolist()
    every = run.config.get("results.views_every", 0)
    # Only a static topology is recorded in the first cycle instead of the cycles that were asked for.
    if every and recorded == cycles[:1] and recorded != [one for one in cycles if not one % every]:
        return dict.fromkeys(cycles, 0)
    return {cycle: index for index, cycle in enumerate(recorded)}


def _rows(story: Story, views: dict[int, int]) -> np.ndarray:
    """Return the indices of the cycles to show: all around the crash, then those with views."""
    everything, crash = np.arange(len(story.run.cycles)), story.timeline.row
    rows = everything[[0, -1]]
    if crash is not None:
        rows = np.union1d(rows, everything[max(0, crash - _BEFORE) : crash + _AFTER])
    for more in (everything[np.isin(story.run.cycles, list(views))], everything):
        rows = np.union1d(rows, evenly(np.setdiff1d(more, rows), MOST_FRAMES - len(rows)))
    return rows


def _links(views: np.ndarray, now: Block, nodes: np.ndarray) -> np.ndarray:
    """Return the pairs of live nodes of which one knows the other: int [links, 2], into `nodes`.

    Those of hubs come first. Within both kinds the order is mixed, so that the first are a sample.
    """
    graph = overlay(views, now.alive & np.isin(np.arange(len(views)), nodes))
    pairs = np.unique(np.sort(graph.live[graph.edges], axis=1), axis=0)
    pairs = np.random.default_rng(0).permutation(pairs)
    order = np.argsort(~now.hub[pairs].any(axis=1), kind="stable")
    return np.searchsorted(nodes, pairs[order])


def _text(run: Record, now: Block, faults: list[Episode], attacks: Attacks) -> str:
    """Describe a cycle, with all its nodes. now: its rows of the tables."""
    cycle, hubs = run.cycles[now.start], ids(now.hub)
    parts = [f"{'Hubs' if len(hubs) > 1 else 'Hub'}: {named(hubs)}." if hubs else "No hub."]
    if len(hubs) > run.facts.hub_count > 0:
        parts = [f"{len(hubs)} nodes consider themselves hubs, instead of {run.facts.hub_count}."]
    for name, word in _EVENTS.items():
        if getattr(now, name).any():
            parts.append(f"{word}: {named(ids(getattr(now, name)))}.")
    active = {one.kind for one in faults if one.first <= cycle <= one.last}
    parts += [text for kind, text in _FAULTS.items() if kind in active]
    if liars := ids(attacks.byzantine([cycle])[0] & now.alive):
        parts.append(f"Byzantine: {named(liars)}.")
    if not np.isnan(score := run.series[run.column()].iloc[now.start]):
        name = capitalized(with_unit(run.score)) + of_held_models([run])
        parts.append(f"{name}: {score_number(run.score, score, 3)}.")
    return " ".join(parts)
