"""A hub resumes a checkpoint whose model an earlier release has cut into other fragments."""

import contextlib

import numpy as np
import pytest
from support.peer.protocol.peer_network import Network

from healmpi.peer import serve
from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.declared_options import CODEC
from healmpi.peer.protocol.description import KINDS_NAME, PROTOCOL_NAME

HUB = 9

SIZE = 3 * 2**14
"""Protocol 5 had one fragment for such a model, and now there are three."""

VALUES = np.arange(SIZE, dtype=np.float32)


def saved_by_protocol_5(options):
    team = Network(options, size=SIZE)
    team.add(0, step_s=None, progress=1000)
    team.run(1)
    saved = team.saved(0)
    description = saved.schema.description | {PROTOCOL_NAME: "5", KINDS_NAME: "slice note"}
    description.pop(CODEC.entry, None)
    return saved._replace(
        schema=saved.schema._replace(description=description, fragments=1),
        fragments=[VALUES],
        momentum=[-VALUES] if saved.momentum else [],
    )


def resumed_team(options, fragments, path):
    """The hub, and two new peers that have joined it and make no steps."""
    team = Network(options, size=SIZE, fragments=fragments)
    environment = team._environment(HUB, (), listens=True)
    with contextlib.closing(Folder(path)) as folder:
        folder.save(saved_by_protocol_5(options))
        team._start(HUB, serve._from_checkpoint(environment, folder, SIZE))
    for number in range(2):
        team.add(number, [HUB], step_s=None, listens=False)
    team.until(lambda: all(loop.is_in_team for loop in team.loops.values()), "they join", 10)
    return team


@pytest.mark.parametrize(
    "options",
    [{}, {"rule": {"codec": "none"}}, {"run": {"algorithm": "streamed"}}],
    ids=["default", "codec", "streamed"],
)
def test_new_peers_get_its_model_and_average_through_it(options, tmp_path):
    team = resumed_team(options, 3, tmp_path)
    assert team.loops[0].progress == 1000
    team.step_s[0] = 0.25
    team.models[0][1:] += 8
    team.run(2)
    team.close_all()
    assert team.ended == {0: "", 1: ""}
    np.testing.assert_allclose(team.models[1][1:], VALUES[1:] + 8, atol=0.01)
    np.testing.assert_array_equal(np.concatenate(team.saved(HUB).fragments), team.models[1])


def test_new_peers_get_its_outer_momentum(tmp_path):
    team = resumed_team({"rule": {"outer": "nesterov"}}, 3, tmp_path)
    np.testing.assert_array_equal(np.concatenate(team.saved(0).momentum), -VALUES)


def test_the_model_of_private_peers_stays_whole(tmp_path):
    pytest.importorskip("opacus")
    team = resumed_team({"privacy": {"unit": "node", "noise": 1.0}}, 1, tmp_path)
    np.testing.assert_array_equal(team.models[0], VALUES)
