"""Writes transcripts: what each node of a small run receives and does, as a page of text.

    python docs/generators/transcript.py write [NAME ...]     update the files
    python docs/generators/transcript.py show [NAME ...]      print transcripts

docs/transcripts has the files, and scenes.toml there defines the runs. Beside this script,
transcripts/watching.py records them; wording.py and page.py write the text.
"""

from __future__ import annotations

import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from transcripts.page import Page, Scene
from transcripts.watching import Named, Notes, Tap, Watched

from healmpi.clocks.choose import host_of, transport_of
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.results.rows import FaultRow
from healmpi.runs.preparation import prepare

FOLDER = Path(__file__).resolve().parents[1] / "transcripts"

TINY = (
    "data.dataset=synthetic",
    "data.samples=60",
    "data.features=3",
    "model.name=logistic",
    "evaluation.every=0",
    "results.audit=on",
    "topology.heals=false",  # the transcripts show the published protocols
)


def scenes() -> dict[str, Scene]:
    """Return all scenes in the order of the file."""
    table = tomllib.loads((FOLDER / "scenes.toml").read_text(encoding="utf-8"))
    return {
        name: Scene(
            name,
            one["title"],
            one["about"].strip(),
            tuple(one["set"]),
            tuple(one.get("overlay", ())),
        )
        for name, one in table.items()
    }


def transcript(scene: Scene, *more: str) -> str:
    """Return the transcript of a scene. more: additional options, which must not change it."""
    config = Config.load(None, (*TINY, *scene.set, *more)).resolve(1)
    notes = Notes()
    config = config.with_average(Named(config.chosen.average, notes.averaged))
    ranks = Ranks()
    prepared = prepare(config, ranks)
    config = prepared.config
    transport = Tap(
        transport_of(
            prepared.clock,
            None,
            config.run.nodes,
            prepared.vector_size,
            config.chosen.average,
            60.0,
        ),
        notes,
    )
    page = Page(scene, config)

    def sink(rows: Any, groups: Any, faults: Sequence[FaultRow]) -> None:
        page.cycle(notes, nodes, faults)
        notes.clear()

    transport.direct = False
    host = host_of(prepared.clock)(
        config, transport, prepared.nodes, prepared.learner, sink, lambda progress: None
    )
    nodes: dict[int, Any] = host.population.nodes
    for identity, node in nodes.items():
        if node.model is not None:
            notes.names.give(
                node.model, "init" if config.model.initial == "common" else f"m{identity}.0"
            )
        nodes[identity] = Watched(node, notes)
    page.head()
    if not config.run.warmup_cycles:
        page.start(nodes, notes.names)
    host.run()
    host.finish()
    assert host.end_of_cycle.audited == config.learns and not host.end_of_cycle.complaints, (
        host.end_of_cycle.complaints
    )
    return "\n".join(page.lines) + "\n"


def path_of(name: str) -> Path:
    """Return the file of a transcript."""
    return FOLDER / f"{name}.txt"


def main(what: str, *names: str) -> None:
    known = scenes()
    for name in names or known:
        page = transcript(known[name])
        if what == "show":
            print(page)
        else:
            path_of(name).write_text(page, encoding="utf-8")
            print(f"{path_of(name)}: {len(page.splitlines())} lines")


if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in ("write", "show"):
        sys.exit(__doc__)
    main(*sys.argv[1:])
