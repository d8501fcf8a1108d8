"""Programs that use the Python names of earlier versions keep working."""

from importlib import import_module
from pkgutil import resolve_name

import pytest
from healmpi.pace import Pace
from support.launch import finish, python, start

from healmpi import Peer, aliases
from healmpi.peer.round.views import TeamPace
from healmpi.plugins import released_homes
from healmpi.state import Stateful, in_motion

DOCUMENTED = """
algorithms.averages.mean:Mean algorithms.averaging:Average algorithms.central:Central
algorithms.codecs:Codec algorithms.records:PeerRecord cli:main config:Config launch.cli:main
launch.clocks:clock_of launch.run:execute hosting.host:Host learning.data:Data
learning.datasets.mnist:Mnist10k learning.partition:Partition learning.task:Score messages:Message
node:Rule overlay.elevator:Elevator overlay.ring:Ring overlay.static:Graph settings:option
state:Stateful streams:generator suite:load transport.local:LocalTransport
pace:Pace peer.lightning:PeerCallback peer.transformers:PeerCallback peer.status:TeamStatus
"""


@pytest.mark.parametrize("name", DOCUMENTED.split())
def test_a_documented_name_is_the_object_that_healmpi_uses(name):
    module, attribute = name.split(":")
    found = getattr(import_module(f"healmpi.{module}"), attribute)
    assert found is vars(import_module(found.__module__))[found.__name__]


def test_a_renamed_class_is_found_by_its_earlier_module_and_name():
    for earlier, name in aliases.RENAMED.items():
        module, _, attribute = earlier.rpartition(".")
        found = getattr(import_module(f"healmpi.{module}"), attribute)
        home = getattr(found, "__module__", f"healmpi.{module}")  # a constant has none
        assert found is getattr(import_module(home), name)


@pytest.mark.parametrize(
    ("earlier", "now"),
    [
        ("suite:SHORT", "runs.suite_axes:SHORT"),
        ("launch.suite:LABEL", "runs.suite_axes:LABEL"),
        ("runs.suite_file:LABEL", "runs.suite_axes:LABEL"),
        ("algorithms.numbered_round.hub:UNCONFIRMED_MOVES", "peer.round.feed:UNCONFIRMED_MOVES"),
        ("algorithms.numbered_round.client:PULLED_BYTES", "peer.round.client:PULL_WINDOW_BYTES"),
        ("peer.exact:HISTORY_BYTES", "peer.protocol.averaging.streamed:SPARE_BYTES"),
        ("peer.exact:SAMPLE_STRIDE", "peer.shared_state:SAMPLE_STRIDE"),
    ],
)
def test_a_constant_is_found_at_its_released_place(earlier, now):
    assert resolve_name(f"healmpi.{earlier}") is resolve_name(f"healmpi.{now}")


def test_the_digest_of_a_custom_rule_names_moved_classes_as_released():
    assert released_homes.of_class(Pace) == ("healmpi.pace", "Pace")
    assert released_homes.of_class(Peer) == ("healmpi.api.peer", "Peer")
    assert released_homes.of_class(TeamPace) == ("healmpi.algorithms.numbered_round.views", "Pace")


# Importing mpi4py would initialize MPI in the process of the tests.
@pytest.mark.mpi
@pytest.mark.new_processes
def test_an_earlier_module_has_all_that_its_successors_define(tmp_path):
    program = """
from importlib import import_module
from healmpi.aliases import MODULES
for name, successors in MODULES.items():
    earlier = import_module(f"healmpi.{name}")
    for one in (import_module(f"healmpi.{one}") for one in successors.split()):
        own = [k for k, v in vars(one).items() if getattr(v, "__module__", "") == one.__name__]
        assert all(hasattr(earlier, attribute) for attribute in own), name
    assert not hasattr(earlier, "no_such_name"), name
print(len(MODULES))
"""
    done = finish(start([python(), "-c", program], tmp_path), 280)
    assert (done.code, done.err, done.out) == (0, "", f"{len(aliases.MODULES)}\n")


@pytest.mark.mpi
@pytest.mark.gate
def test_a_moved_module_is_loaded_once_under_both_names(tmp_path):
    program = """
import pkgutil
from importlib import import_module, util
from healmpi.aliases import MOVED
for before, now in MOVED.items():
    earlier = import_module(f"healmpi.{before}")
    assert earlier is import_module(f"healmpi.{now}"), before
    for inner in pkgutil.iter_modules(getattr(earlier, "__path__", [])):
        module = import_module(f"healmpi.{before}.{inner.name}")
        assert module is import_module(f"healmpi.{now}.{inner.name}"), module
        assert module.__spec__.name == f"healmpi.{now}.{inner.name}"
assert util.find_spec("healmpi.demo.no_such_module") is None
from healmpi.algorithms.numbered_round.views import SUSPICION_TICKS, Pace
from healmpi.peer.exact import ExactRunner
"""
    done = finish(start([python(), "-c", program], tmp_path), 280)
    assert (done.code, done.err) == (0, "")


def test_a_program_for_the_first_version_runs(tmp_path):
    program = """
import sys, healmpi
assert not {"torch", "numpy", "typing_extensions", "healmpi.config"} & set(sys.modules)
from healmpi import suite
from healmpi.cli import main
from healmpi.config import Config, ConfigError, to_toml
from healmpi.launch import cli
from healmpi.learning import datasets, models
from healmpi.run import Ranks, execute, prepare
from healmpi.settings import UsageError
import healmpi.launch.suite
assert suite is healmpi.launch.suite and main is cli.main and ConfigError is UsageError
options = ["data.dataset=spambase", "run.cycles=2", "model.hidden=[7]", "model.name=mlp"]
config = Config.load(None, options).resolve()
assert to_toml(config) == config.to_toml()
data = datasets.load(config.data, 3)
assert (data.train_x == config.chosen.data.load(3).train_x).all()
flat = models.FlatModel(models.build(config.model, data.input_shape, data.classes))
assert len(flat.vector) == 57 * 7 + 7 + 7 * 2 + 2
for module in (datasets, models, healmpi.config):
    assert not hasattr(module, "no_such_name")
"""
    done = finish(start([python(), "-c", program], tmp_path), 280)
    assert (done.code, done.err) == (0, "")


def test_a_pace_takes_and_shows_the_earlier_names_of_its_fields():
    pace = Pace(hop=2, haul=3, apart=5, spread=7, free=True)
    assert pace == Pace(hop=2, model_hop=3, lag=5, start_lag=7, asynchronous=True)
    assert (pace.haul, pace.apart, pace.spread, pace.free) == (3, 5, 7, True)
    assert pace._replace(haul=11).model_hop == 11


def test_a_state_leaves_out_what_the_earlier_names_declare():
    class Base(Stateful):
        unsaved = frozenset(("a",))

    class Earlier(Base):
        fleeting = Base.fleeting | {"b", "c"}
        borrowed = frozenset(("c",))

        def __init__(self):
            self.a = self.b = self.c = self.d = 1

    assert set(Earlier().state()["own"]) == {"d"}
    with in_motion():
        assert set(Earlier().state()["own"]) == {"a", "b", "d"}
