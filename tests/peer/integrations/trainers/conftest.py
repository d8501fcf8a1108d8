"""Each test of this folder runs with both trainers."""

import logging
import os
from functools import partial
from unittest import mock

import pytest
from support.peer.integrations.trainer_runs import Run, peer_callback
from support.peer.peers import QUICK, Team


@pytest.fixture(params=["transformers", "lightning"])
def library(request):
    pytest.importorskip(request.param)
    with mock.patch.dict(os.environ):  # seed_everything sets variables
        yield request.param


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


@pytest.fixture
def callback_of(library, team):
    """Makes a callback that founds the team, as its peer 0."""
    return partial(peer_callback, library, listen=team.addresses[0], key=team.key, options=QUICK)


@pytest.fixture
def run_of(library, tmp_path):
    return lambda *callbacks, **settings: Run(library, tmp_path / "out", callbacks, **settings)


@pytest.fixture
def warned(caplog):
    return lambda: [
        record.getMessage()
        for record in caplog.records
        if record.name.startswith("healmpi") and record.levelno >= logging.WARNING
    ]
