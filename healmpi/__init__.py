"""healmpi: decentralized learning over MPI under node failures.

    result = healmpi.Experiment({"run.nodes": 20}, model=Net, train=train, test=test).run()

Each name is loaded when it is first used, so the import needs neither numpy nor torch.
"""

from healmpi.version import __version__ as __version__

TYPE_CHECKING = False  # as in `typing`
if TYPE_CHECKING:
    from healmpi.api.experiment import Experiment
    from healmpi.api.result import Result, intervals, plot
    from healmpi.api.suite import Suite
    from healmpi.api.world import rank
    from healmpi.engine.guard import RunFailed
    from healmpi.engine.stop_conditions import Stopped
    from healmpi.peer.peer import Peer, current_peer
    from healmpi.results import ResultsError
    from healmpi.settings import UsageError

__all__ = [
    "Experiment",
    "Peer",
    "Result",
    "ResultsError",
    "RunFailed",
    "Stopped",
    "Suite",
    "UsageError",
    "current_peer",
    "intervals",
    "plot",
    "rank",
]

_HOMES = {
    "Experiment": "api.experiment",
    "Peer": "peer.peer",
    "Result": "api.result",
    "ResultsError": "results",
    "RunFailed": "engine.guard",
    "Stopped": "engine.stop_conditions",
    "Suite": "api.suite",
    "UsageError": "settings",
    "current_peer": "peer.peer",
    "intervals": "api.result",
    "plot": "api.result",
    "rank": "api.world",
}

if not TYPE_CHECKING:  # a type checker would otherwise accept any name

    def __getattr__(name):
        from importlib import import_module

        if name not in _HOMES:
            raise AttributeError(f"module 'healmpi' has no attribute {name!r}")
        return getattr(import_module(f"healmpi.{_HOMES[name]}"), name)

    def __dir__():
        return sorted({*globals(), *__all__})
