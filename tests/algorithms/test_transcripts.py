"""Small runs give the transcripts in docs/transcripts (docs/transcripts.md).

A difference is either an error or a change of the protocol. After an intended change run `python
docs/generators/transcript.py write`.
"""

import difflib
import re

import pytest
from transcript import FOLDER, path_of, scenes, transcript

from healmpi.config.catalogue import ALGORITHMS

SCENES = scenes()

STANDS_FOR = {
    "ring": {"ring", "chord", "fedlay"},
    "federated": {"federated", "diloco"},
    "federated-standby": {"federated-standby", "diloco-standby"},
    "heal+": {"heal+", "heal-diloco"},
}
"""Algorithm -> those that its transcript represents: only links or the new models differ."""


@pytest.mark.parametrize("name", SCENES)
def test_a_run_gives_the_stored_transcript(name):
    kept = path_of(name).read_text(encoding="utf-8")
    found = transcript(SCENES[name])
    difference = difflib.unified_diff(
        kept.splitlines(),
        found.splitlines(),
        f"docs/transcripts/{name}.txt",
        "this run",
        lineterm="",
        n=4,
    )
    if found != kept:
        pytest.fail(
            "\n".join(
                [
                    "this run differs from its transcript; python docs/generators/transcript.py write updates it",
                    *difference,
                ]
            ),
            pytrace=False,
        )


@pytest.mark.parametrize(
    "name", [name for name, scene in SCENES.items() if "run.algorithm=elevator" not in scene.set]
)
def test_transcripts_do_not_depend_on_trained_numbers(name):
    """Other samples give the same transcript, so it depends neither on torch nor on the machine."""
    other = (
        "learner.optimizer=sgd",
        "learner.learning_rate=0.5",
        "learner.local_epochs=2",
        "data.noise=3.0",
        "data.features=5",
    )
    assert transcript(SCENES[name], *other) == path_of(name).read_text(encoding="utf-8")


def test_every_algorithm_has_a_transcript():
    shown = {
        text.partition("=")[2]
        for scene in SCENES.values()
        for text in scene.set
        if text.startswith("run.algorithm=")
    }
    covered = {name for one in shown for name in STANDS_FOR.get(one, {one})}
    assert covered == set(ALGORITHMS), f"without a transcript: {sorted(set(ALGORITHMS) - covered)}"


def test_every_transcript_has_a_scene():
    assert {path.stem for path in FOLDER.glob("*.txt")} == set(SCENES)


def test_the_document_quotes_the_current_transcript_and_links_to_all():
    text = FOLDER.with_suffix(".md").read_text(encoding="utf-8")
    (excerpt,) = re.findall(r"^```text\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    assert excerpt in path_of("heal").read_text(encoding="utf-8")
    missing = [name for name in SCENES if f"(transcripts/{name}.txt)" not in text]
    assert not missing, f"not in the list: {missing}"
