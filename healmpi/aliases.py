"""Python names of earlier versions, so that programs that use them keep working.

No code of healmpi uses these names. Nothing is imported before a program asks for it, so that
`import healmpi` stays fast. Earlier names of options are in config/earlier_names.py.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader

TYPE_CHECKING = False  # as in `typing`, whose import takes longer than that of healmpi
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

GRAPHS = "chord complete dumbbell fedlay multi_star random_regular ring single star"

ROBUST_AVERAGES = (
    "centred_clipping clipped_gossip cs_plus geometric_median krum mda median nna trimmed_mean"
)

HEAL_FILES = "rule settings roles client hub scaffold recording"

FROM_LEARNING = """
census data gaps lazy_rows padding partition targets uncorrected_data splits.labels splits.overlap
splits.scored splits.soundness splits.windows
"""

FROM_LEARNING_DATASETS = """
arrow.arrays arrow.flat arrow.flower arrow.folders arrow.given arrow.json_lines arrow.labels
arrow.libraries arrow.piece arrow.values arrow.workbooks csv.blocks csv.libraries images.decoding
images.layout local_files local_loading other_formats.advice sentences.encoding sentences.options
sentences.tokenizer sentences.words tables.agreement tables.cells tables.dates tables.decisions
tables.description tables.joined tables.kinds tables.lost_lines tables.other_label tables.roles
tables.samples tables.selection tables.sentence_columns tables.slips tables.spread tables.table
tables.targets tables.text_columns user_files
"""

DATA_PACKAGES = """
datasets datasets.arrow datasets.csv datasets.images datasets.other_formats datasets.sentences
datasets.tables splits
"""

BENCH_RUNS = "bench_run pattern_export pattern_record pattern_replay"

MODEL_FOLDERS = {
    "vector": "array_views blocks local_shards plain_names staging",
    "carried": "adapters buffer_roles captured_state carried_state dynamic_state "
    "pretrained saved_tensors serialization",
    "optimizers": "master_weights optimizer_state optimizers overwrite_detector "
    "pending_change step_hook weight_copies",
    "steps": "gradient_corrections optimizer_probe schedulers step_adjuster warmup",
}
"""The folders of peer.training.model, and their modules that once lay beside them."""

PEER_MODEL = (
    "vector.blocks vector.plain_names vector.staging carried.saved_tensors optimizers.step_hook"
)

PEER_SITES = "replicas shards"

PEER_DP_SGD = "hooks optimizer penalties"

MODULES = {
    "algorithms.agreement": "algorithms.heal.agreement algorithms.heal.hub_averaging",
    "algorithms.central": " ".join(f"algorithms.heal.{name}" for name in HEAL_FILES.split()),
    "algorithms.codecs": "algorithms.codecs.codec algorithms.codecs.whole_models",
    "algorithms.exchange": "algorithms.heal.exchange",
    "algorithms.fedasync": "algorithms.asynchronous_server",
    "algorithms.fedbuff": "algorithms.asynchronous_server",
    "algorithms.largest_changes": "algorithms.codecs.common_model algorithms.codecs.steps",
    "algorithms.outer": "algorithms.outer_optimizers",
    "algorithms.packing": "algorithms.codecs.packing",
    "algorithms.robust": "algorithms.averages.robust_base",
    "catalogue": "config.catalogue",
    "cli": "cli.dispatch",
    "clocks.realtime.hub_groups": "transport.realtime_groups",
    "clocks.timeouts": "transport.hub_groups",
    "config": "config.configuration config.catalogue config.sections config.resolution.steps "
    "config.resolution.averages config.protocol.sections",
    "config.effects.conditions": "config.effects.run",
    "config.effects.needs": "config.protocol.needs",
    "config.sections": "config.protocol.sections",
    "cores": "machine.cores",
    "extension": "plugins.finding",
    "faults.behaviours": "faults.behaviours.behaviour",
    "hosting": "",
    "hosting.action_checks": "engine.action_checks",
    "hosting.allocator": "machine.allocator",
    "hosting.audit": "engine.audit",
    "hosting.checkpoint": "engine.checkpoints.checkpoint",
    "hosting.direct_rounds": "clocks.lockstep.direct_rounds",
    "hosting.end_of_cycle": "engine.end_of_cycle",
    "hosting.fault_injector": "engine.fault_injector",
    "hosting.guard": "engine.guard",
    "hosting.host": "engine.host",
    "hosting.overlay_only": "engine.overlay_only",
    "hosting.population": "engine.population",
    "hosting.provenance": "engine.provenance",
    "hosting.recorder": "engine.recorder",
    "hosting.state_file": "engine.checkpoints.state_file",
    "hosting.stop_conditions": "engine.stop_conditions",
    "identity": "config.identity",
    "launch": "",
    "launch.arguments": "cli.dispatch",
    "launch.cli": "cli.dispatch",
    "launch.clocks": "clocks.choose clocks.timeouts clocks.realtime.calibration",
    "launch.export_model": "runs.model_export",
    "launch.input_checks": "runs.preparation",
    "launch.job_scripts": "cli.jobs runs.job_scripts",
    "launch.ledger_command": "cli.ledger ledger.optional_packages",
    "launch.ledger_run": "runs.ledger_run",
    "launch.preparation": "runs.preparation",
    "launch.process": "runs.process runs.ranks machine.launchers runs.standard_streams",
    "launch.progress": "runs.progress",
    "launch.real_time_run": "runs.real_time_run",
    "launch.references": "cli.check_reference runs.reference_check runs.reference_file",
    "launch.replay": "runs.replay_run",
    "launch.resume": "runs.options runs.state_saver",
    "launch.run": "runs.run_one runs.ranks",
    "launch.run_bench": "cli.bench",
    "launch.run_one": "runs.run_one runs.ranks",
    "launch.run_output": "runs.final_lines",
    "launch.run_pattern": "cli.pattern bench.pattern_record",
    "launch.run_suite": "runs.run_suite",
    "launch.suite": "runs.suite_file",
    "launch.trackers": "runs.trackers",
    "learning.batched": "learning.learners.batched",
    "learning.borrowed": "peer.training.model.borrowed",
    "datasets.data": "datasets.scaling datasets.classes",
    "learning.datasets.array_files": "datasets.arrays.storage",
    "learning.datasets.array_names": "datasets.arrays.names",
    "learning.datasets.arrow.base": "datasets.formats.options",
    "learning.datasets.arrow.custom": "datasets.formats.tables datasets.arrow.custom",
    "learning.datasets.arrow.file": "datasets.formats.tables",
    "learning.datasets.arrow.formats": "datasets.arrow.files",
    "learning.datasets.arrow.hub": "datasets.formats.tables datasets.arrow.hub",
    "learning.datasets.csv.arff": "files.text_tables.arff",
    "learning.datasets.csv.dialect": "files.text_tables.dialect",
    "learning.datasets.csv.file": "datasets.formats.tables",
    "learning.datasets.csv.packed": "files.text_tables.packed",
    "learning.datasets.csv_cells": "datasets.tables.cells",
    "learning.datasets.csv_columns": "datasets.formats.options datasets.tables.layout",
    "learning.datasets.csv_file": "datasets.formats.tables",
    "learning.datasets.csv_folder": "datasets.tables.joined",
    "learning.datasets.csv_losses": "datasets.tables.lost_lines",
    "learning.datasets.csv_roles": "datasets.tables.roles",
    "learning.datasets.custom_files": "datasets.formats.arrays",
    "learning.datasets.from_factory": "datasets.formats.from_factory",
    "learning.datasets.idx": "datasets.formats.mnist datasets.images.idx",
    "learning.datasets.images.base": "datasets.formats.images",
    "learning.datasets.images.cifar": "datasets.formats.images datasets.images.cifar",
    "learning.datasets.images.image_folder": "datasets.formats.images",
    "learning.datasets.in_python": "datasets.formats.in_python datasets.arrays.in_python",
    "learning.datasets.leaf": "datasets.formats.leaf",
    "learning.datasets.mnist": "datasets.formats.mnist datasets.images.idx",
    "learning.datasets.mnist10k": "datasets.formats.mnist",
    "learning.datasets.npy_files": "datasets.arrays.npy_files",
    "learning.datasets.npz_file": "datasets.formats.arrays",
    "learning.datasets.npz_texts": "datasets.arrays.tokens",
    "learning.datasets.other_formats.recognition": "files.text_tables.recognition",
    "learning.datasets.python_items": "datasets.arrays.python_items",
    "learning.datasets.python_shards": "datasets.arrays.python_shards",
    "learning.datasets.python_values": "datasets.arrays.python_values",
    "learning.datasets.spambase": "datasets.formats.spambase",
    "learning.datasets.synthetic": "datasets.formats.synthetic",
    "learning.datasets.tables.columns": "datasets.formats.options datasets.tables.layout datasets.tables.header",
    "learning.datasets.tables.features": "datasets.features",
    "learning.datasets.tables.file": "datasets.formats.tables",
    "learning.datasets.tables.reader": "datasets.tables.planning",
    "learning.datasets.text": "datasets.formats.texts",
    "learning.datasets.token_file": "datasets.formats.texts",
    "learning.device": "learning.learners.device",
    "learning.learner": "learning.learners.learner",
    "learning.learner_kinds": "learning.learners.kinds",
    "learning.model_checks": "learning.learners.model_checks",
    "learning.models.huggingface": "learning.models.huggingface.model",
    "learning.models.huggingface.folders": "datasets.pretrained_folders",
    "learning.optimizers": "learning.learners.optimizers",
    "learning.peers": "datasets.ranks",
    "learning.perceptrons": "learning.learners.perceptrons",
    "learning.privacy.own_loop": "peer.privacy.dp_sgd.data_loader peer.privacy.dp_sgd.optimizer",
    "learning.serial": "learning.learners.serial",
    "learning.task": "datasets.targets",
    "learning.task_checks": "learning.learners.task_checks",
    "learning.user_files": "datasets.user_files",
    "learning.vmapped": "learning.learners.vmapped",
    "overlay.elevator": "overlay.elevator.topology",
    "overlay.elevator_node": "overlay.elevator.node",
    "overlay.lift": "overlay.elevator.lift",
    "overlay.vectorized_elevator": "overlay.elevator.arrays",
    "randomness": "plugins.global_generators",
    "realtime": "",
    "realtime.carrier": "clocks.realtime.carrier",
    "realtime.deferred_evaluation": "clocks.realtime.deferred_evaluation",
    "realtime.host": "clocks.realtime.host clocks.realtime.rank_killer",
    "realtime.hub_groups": "transport.realtime_groups",
    "realtime.incidents": "clocks.realtime.incidents",
    "realtime.journal": "clocks.realtime.journal",
    "realtime.mpi": "clocks.realtime.mpi",
    "realtime.replay": "clocks.realtime.replay",
    "realtime.round_trips": "clocks.realtime.round_trips",
    "realtime.training": "clocks.realtime.training",
    "realtime.transport": "clocks.realtime.transport",
    "results.folder": "files.atomic",
    "results.whole_files": "files.atomic",
    "run": "runs.run_one runs.ranks",
    "runs.suite_file": "runs.suite_file runs.suite_axes",
    "sections": "config.sections",
    "simulated": "",
    "simulated.event_schedule": "clocks.simulated.schedule engine.events.schedule",
    "simulated.host": "clocks.simulated.host",
    "simulated.hub_groups": "clocks.simulated.hub_groups",
    "simulated.idle_ranks": "clocks.simulated.idle_ranks",
    "simulated.links": "network.links",
    "simulated.machines": "network.machines",
    "simulated.mpi": "clocks.simulated.mpi",
    "simulated.network": "network.profiles",
    "simulated.transport": "clocks.simulated.transport transport.timed_queue",
    "suite": "runs.suite_file",
    "tables": "files.text_tables.dialect files.text_tables.packed",
    "transport.clock": "clocks.lockstep.clock clocks.simulated.clock clocks.realtime.clock clocks.timeouts",
    "transport.hub_groups": "clocks.lockstep.hub_groups",
    "transport.local": "clocks.lockstep.transport",
    "transport.mpi": "transport.mpi.transport clocks.lockstep.mpi",
    "transport.mpi_channel": "transport.mpi.channel",
    "transport.mpi_hub_groups": "transport.mpi.hub_groups",
    "transport.steps": "transport.mpi.steps",
    "transport.tcp": "transport.tcp.job transport.tcp.connections",
    "transport.tcp_start": "transport.tcp.connect transport.tcp.address",
    **{f"learning.{name}": "" for name in DATA_PACKAGES.split()},
    **{f"learning.{name}": f"datasets.{name}" for name in FROM_LEARNING.split()},
    **{f"learning.datasets.{name}": f"datasets.{name}" for name in FROM_LEARNING_DATASETS.split()},
    **{f"runs.{name}": f"bench.{name}" for name in BENCH_RUNS.split()},
    **{f"overlay.{name}": "overlay.static" for name in GRAPHS.split()},
    **{
        f"algorithms.averages.{name}": "algorithms.averages.robust"
        for name in ROBUST_AVERAGES.split()
    },
    "capacities": "node.capacities",
    "lineage": "node.lineage",
    "nesting": "files.nesting",
    "pace": "node.pace",
    "peer.admission": "peer.protocol.membership.admission peer.protocol.membership.precedence peer.protocol.model_info",
    "peer.algorithms": "peer.algorithms peer.declared_options",
    "peer.attendance": "peer.protocol.membership.failure_detector",
    "peer.budget": "peer.privacy.budget",
    "peer.by_rule": "peer.protocol.averaging.by_rule",
    "peer.checkpoints": "peer.checkpoint.folder",
    "peer.courier": "peer.protocol.membership.endpoint",
    "peer.desk": "peer.shared_state",
    "peer.diary": "peer.event_log",
    "peer.directory": "peer.protocol.membership.peer_table",
    "peer.download": "peer.protocol.membership.download",
    "peer.election": "peer.protocol.averaging.hub_election",
    "peer.ending": "peer.protocol.membership.final_agreement",
    "peer.envelope": "peer.protocol.messages peer.protocol.wire_format",
    "peer.exact": "peer.protocol.averaging.streamed",
    "peer.farewell": "peer.shutdown",
    "peer.groups": "peer.protocol.averaging.groups",
    "peer.guard": "peer.privacy.guard",
    "peer.hub": "peer.protocol.membership.dedicated_hub",
    "peer.keeper": "peer.checkpoint.writer",
    "peer.layout": "peer.protocol.layout",
    "peer.lightning": "peer.integrations.lightning",
    "peer.lobby": "peer.protocol.membership.hub_bootstrap peer.hub_limits",
    "peer.lock": "peer.checkpoint.lock",
    "peer.loop": "peer.training.loop",
    "peer.member": "peer.protocol.membership.member",
    "peer.membership": "peer.session",
    "peer.options": "peer.options peer.protocol.description",
    "peer.origin": "peer.protocol.origin",
    "peer.post": "peer.transport.tcp peer.protocol.environment",
    "peer.progress": "peer.protocol.membership.progress_tracker",
    "peer.rank_post": "peer.transport.mpi",
    "peer.roll": "peer.protocol.membership.progress_table",
    "peer.runner": "peer.protocol.averaging.runner",
    "peer.samples": "peer.training.samples",
    "peer.saving": "peer.protocol.membership.checkpoint_schedule peer.protocol.membership.flush",
    "peer.serving": "peer.serve",
    "peer.share": "peer.protocol.averaging.share",
    "peer.site": "peer.integrations.site",
    "peer.snapshot": "peer.checkpoint.file_format",
    "peer.start": "peer.training.initial_state peer.checkpoint.resume",
    "peer.terms": "peer.protocol.schema",
    "peer.transformers": "peer.integrations.transformers",
    "peer.turns": "peer.protocol.averaging.sync_schedule",
    "peer.protocol.averaging.exact": "peer.protocol.averaging.streamed",
    "peer.protocol.averaging.streamed": "peer.protocol.averaging.streamed peer.shared_state",
    "peer.round.hub": "peer.round.hub peer.round.feed",
    "peer.round.views": "peer.round.views peer.failure_times",
    "peer.simulation.sharing": "peer.simulation.network",
    "peer.model": "",
    "peer.model.ramp": "peer.training.model.steps.warmup",
    "peer.model.own_weights": "peer.training.model.optimizers.weight_copies",
    "peer.model.masters": "peer.training.model.optimizers.master_weights",
    "peer.model.missed": "peer.training.model.optimizers.pending_change",
    "peer.model.state_weights": "peer.training.model.optimizers.optimizer_state",
    "peer.model.shard_parts": "peer.training.model.vector.local_shards",
    "peer.model.carried": "peer.training.model.carried.carried_state",
    "peer.model.borrowed": "peer.training.model.borrowed peer.privacy.change_detector",
    **{
        f"peer.model.{name.partition('.')[2]}": f"peer.training.model.{name}"
        for name in PEER_MODEL.split()
    },
    "peer.training.model.borrowed": "peer.training.model.borrowed peer.privacy.change_detector",
    **{
        f"peer.training.model.{name}": f"peer.training.model.{folder}.{name}"
        for folder, names in MODEL_FOLDERS.items()
        for name in names.split()
    },
    "peer.sites": "",
    "peer.sites.orders": "peer.integrations.sites.commands",
    "peer.sites.ranks": "peer.integrations.sites.process_group",
    "peer.sites.spread": "peer.integrations.sites.parallelism",
    "peer.sites.stripes": "peer.integrations.sites.shard_layout",
    "peer.sites.mirror": "peer.integrations.sites.local_view",
    **{f"peer.sites.{name}": f"peer.integrations.sites.{name}" for name in PEER_SITES.split()},
    "peer.private_loop": "",
    "peer.private_loop.batches": "peer.privacy.dp_sgd.data_loader",
    "peer.private_loop.calls": "peer.privacy.dp_sgd.validator",
    **{f"peer.private_loop.{name}": f"peer.privacy.dp_sgd.{name}" for name in PEER_DP_SGD.split()},
}
"""Earlier modules, and the modules that now have their contents, separated by spaces.

An earlier name may still be in use, as that of a package or of a module that has been split.
"""

MOVED = {
    "algorithms.numbered_round": "peer.round",
    "api.option_tables": "option_tables",
    "api.peer": "peer.peer",
    "bench_runs": "bench",
    "clocks.waits": "config.waits",
    "demo": "peer.demo",
    "runs.launchers": "machine.launchers",
    "text_tables": "files.text_tables",
    "transport.mpi.mailbox": "peer.transport.mailbox",
    "transport.tcp.members": "peer.keys",
    "transport.tcp.names": "peer.transport.names",
}
"""Modules and packages that have moved as a whole, with all modules in them."""

ATTRIBUTES: dict[str, Callable[[], Any]] = {
    "algorithms.central.Central": lambda: _module("algorithms.heal.rule").Heal,
    "algorithms.central.CentralSettings": lambda: _module("algorithms.heal.settings").HealSettings,
    "catalogue.PRESETS": lambda: _module("config.catalogue").ALGORITHMS,
    "catalogue.Preset": lambda: _module("config.catalogue").Algorithm,
    "config.ConfigError": lambda: _module("settings").UsageError,
    "config.PRESETS": lambda: _module("config.catalogue").ALGORITHMS,
    "config.to_toml": lambda: _module("config").Config.to_toml,
    "hosting.host.Host": lambda: _module("clocks.lockstep.host").LockstepHost,
    "launch.job_scripts.EXPERIMENTS": lambda: _module("runs.job_scripts").PRESETS,
    "launch.job_scripts.add_preset": lambda: (
        lambda run: run.add_argument("--preset", type=_module("cli.run")._preset, metavar="NAME")
    ),
    "launch.ledger_command.SHOWN": lambda: _module("ledger.report").SHOWN,
    "launch.run_bench.bench": lambda: _module("cli.bench").execute,
    "learning.datasets.load": lambda: lambda section, seed: _chosen("data", section).load(seed),
    "learning.models.build": lambda: (
        lambda section, *sizes: _chosen("model", section).build(*sizes)
    ),
    "learning.models.FlatModel": lambda: _module("learning.models.flat").FlatModel,
    "peer.lightning.PeerCallback": lambda: _callback_with_own_steps("lightning"),
    "peer.transformers.PeerCallback": lambda: _callback_with_own_steps("transformers"),
    "realtime.host.clock_of_state": lambda: lambda clock, state: clock.resumed(state),
}
"""Earlier functions and classes that have another name today, and how to get them."""

RENAMED = {
    "algorithms.codecs.changes.HALVES": "BFLOAT16",
    "algorithms.codecs.changes.norm_of_halves": "norm_of_bfloat16",
    "peer.admission.Belongings": "ModelInfo",
    "peer.attendance.Attendance": "FailureDetector",
    "peer.courier.Courier": "Endpoint",
    "peer.desk.Handover": "Update",
    "peer.desk.Turn": "SyncRequest",
    "peer.desk.Desk": "SharedState",
    "peer.diary.Diary": "EventLog",
    "peer.directory.Directory": "PeerTable",
    "peer.election.Election": "HubElection",
    "peer.ending.Ending": "FinalAgreement",
    "peer.farewell.Leaver": "Participant",
    "peer.farewell.Farewell": "Shutdown",
    "peer.farewell.FAREWELL": "SHUTDOWN",
    "peer.hub.HubMember": "DedicatedHub",
    "peer.keeper.Keeper": "CheckpointWriter",
    "peer.lobby.Lobby": "HubBootstrap",
    "peer.lock.Lock": "ProcessLock",
    "peer.membership.Membership": "Session",
    "peer.model.borrowed.Watch": "ChangeDetector",
    "peer.model.carried.Carried": "CarriedTensors",
    "peer.model.masters.Search": "MasterSearch",
    "peer.model.missed.Missed": "PendingChange",
    "peer.model.own_weights.OwnWeights": "WeightCopies",
    "peer.model.ramp.Ramp": "Warmup",
    "peer.options.mark_of": "schema_hash_of",
    "peer.post.Post": "MemberTransport",
    "peer.post.Transport": "MemberTransport",
    "peer.post.TcpPost": "TcpTransport",
    "peer.private_loop.batches.PoissonBatches": "PoissonSampler",
    "peer.private_loop.calls.Call": "ForwardCall",
    "peer.private_loop.calls.Calls": "ForwardValidator",
    "peer.private_loop.optimizer.Account": "Accountant",
    "peer.progress.Progress": "ProgressTracker",
    "peer.rank_post.RankPost": "MpiTransport",
    "peer.roll.Heard": "AgedRow",
    "peer.roll.Roll": "ProgressTable",
    "peer.roll.pause_ms": "gossip_interval_ms",
    "peer.runner.Surroundings": "RunnerContext",
    "peer.runner.Standing": "TeamPosition",
    "peer.saving.Saving": "CheckpointSchedule",
    "peer.sites.mirror.Mirror": "LocalView",
    "peer.sites.orders.Order": "Command",
    "peer.sites.orders.Orders": "CommandChannel",
    "peer.sites.spread.spread_of": "parallel_model_of",
    "peer.sites.stripes.Holding": "ShardLayout",
    "peer.start.belongings_of": "model_info_of",
    "peer.terms.Terms": "Schema",
    "peer.turns.Turns": "SyncSchedule",
    "peer.simulation.sharing.SharingTransport": "SimulatedLink",
    "peer.protocol.averaging.streamed.ExactRunner": "StreamedRunner",
    "peer.protocol.averaging.streamed.HISTORY_BYTES": "SPARE_BYTES",
    "peer.round.client.PULLED_BYTES": "PULL_WINDOW_BYTES",
    "peer.options.Exact": "Streamed",
    "peer.options.require_exact": "require_streamed",
    "peer.algorithms.EXACT_ROUND_OPTIONS": "STREAMED_ROUND_OPTIONS",
    "peer.algorithms.is_exact": "is_streamed",
    "peer.algorithms.inexact_options": "published_options",
    "peer.simulation.network.SimulatedTransport": "SimulatedLink",
    "peer.protocol.environment.Transport": "MemberTransport",
    "peer.round.views.Pace": "TeamPace",
    "peer.round.hub.Hub": "FragmentHub",
    "peer.round.node.Node": "RoundNode",
}
"""Earlier names, and those that they have in the successors of their modules."""

PACE = {"haul": "model_hop", "apart": "lag", "spread": "start_lag", "free": "asynchronous"}
"""Earlier fields of `pace.Pace`, and today's."""

STATEFUL = {"fleeting": "unsaved", "borrowed": "not_owned"}
"""Earlier class attributes of `state.Stateful`, and today's."""

HEAL_METHODS = """_add_own _agree _averaged _call_clients _catch_up _close_collection _collect
_contributors _finish _has_quorum _hold _hold_answer _new_round _receive_overdue _send_again
_take_over _train _turn_to_hubs"""
"""Private methods of `Central` whose work is now done by its client and its hub."""


def _module(name: str) -> Any:
    return import_module(f"healmpi.{name}")


def _successors(earlier: str) -> list[str]:
    """The modules that now have the contents of a module. Without an alias that is itself."""
    for before, now in MOVED.items():
        if f"{earlier}.".startswith(f"{before}."):
            return [now + earlier.removeprefix(before)]
    return MODULES.get(earlier, earlier).split()


def _chosen(title: str, section: Any) -> Any:
    """The object that a section of the configuration describes, with defaults in all others."""
    config = _module("config").Config()
    return getattr(type(config)(config.sections | {title: section}).resolve().chosen, title)


def _callback_with_own_steps(library: str) -> type:
    """The callback of 0.3.0. It keeps its name, under which Lightning stores its state."""
    present: Any = _module(f"peer.integrations.{library}").PeerCallback
    earlier = _module(f"peer.{library}")

    class PeerCallback(present):
        def __init__(self, *, follow_team: bool = False, **arguments: Any):
            super().__init__(follow_team=follow_team, **arguments)

    PeerCallback.__module__ = earlier.__name__
    PeerCallback.__qualname__ = PeerCallback.__name__
    earlier.PeerCallback = PeerCallback
    return PeerCallback


def _extend_pace(module: Any) -> None:
    def with_earlier_keywords(function: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *values, **named: function(
            *values, **{PACE.get(name, name): value for name, value in named.items()}
        )

    pace = module.Pace
    pace.__new__ = staticmethod(with_earlier_keywords(pace.__new__))
    pace._replace = with_earlier_keywords(pace._replace)
    for earlier, name in PACE.items():
        setattr(pace, earlier, getattr(pace, name))


def _extend_state(module: Any) -> None:
    def declare_both(kind: type, **named: Any) -> None:
        super(module.Stateful, kind).__init_subclass__(**named)
        for earlier, name in STATEFUL.items():
            declared = [vars(kind)[one] for one in (earlier, name) if one in vars(kind)]
            for one in (earlier, name) if declared else ():
                setattr(kind, one, frozenset().union(*declared))

    module.Stateful.__init_subclass__ = classmethod(declare_both)
    for earlier in STATEFUL:
        setattr(module.Stateful, earlier, frozenset())


def _extend_heal(module: Any) -> None:
    def part(name: str) -> property:
        owner = "_as_hub" if name == "agreement" else "_variant"
        return property(lambda rule: getattr(getattr(rule, owner), name, None))

    def refuse_dead_methods(kind: type, **named: Any) -> None:
        super(module.Heal, kind).__init_subclass__(**named)
        # A class that does not call such a method itself relies on the rule to call it.
        codes = [one.__code__ for one in vars(kind).values() if hasattr(one, "__code__")]
        for name in sorted(vars(kind).keys() & HEAL_METHODS.split()):
            if not any(name in code.co_names for code in codes if code.co_name != name):
                raise _module("settings").Misuse(
                    f"{kind.__name__}.{name} would never be called; override a method of Client or "
                    "Hub (healmpi.algorithms.heal), and set client_class or hub_class"
                )

    module.Heal.__init_subclass__ = classmethod(refuse_dead_methods)
    for name in ("agreement", "variates", "outer"):
        setattr(module.Heal, name, part(name))


_EXTENSIONS = {
    "algorithms.heal.rule": _extend_heal,
    "node.pace": _extend_pace,
    "state": _extend_state,
}
_WITH_ATTRIBUTES = {name.rpartition(".")[0] for name in (*ATTRIBUTES, *RENAMED)}
_WITH_ALIASES = {*MODULES, *_EXTENSIONS, *_WITH_ATTRIBUTES}
_MOVED_PREFIXES = tuple(f"{name}." for name in MOVED)


def _forward(module: ModuleType) -> None:
    """Let a module find the attributes that it once had."""
    earlier = module.__name__.removeprefix("healmpi.")

    def get(name: str) -> Any:
        if f"{earlier}.{name}" in ATTRIBUTES:
            return ATTRIBUTES[f"{earlier}.{name}"]()
        name = RENAMED.get(f"{earlier}.{name}", name)
        # `from package import module` first asks for an attribute. That must not import others.
        inside = getattr(module.__spec__, "submodule_search_locations", None)
        if not (name.startswith("__") or (inside and PathFinder.find_spec(name, inside))):
            for successor in map(_module, _successors(earlier)):
                if name in vars(successor):
                    return vars(successor)[name]
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    vars(module)["__getattr__"] = get


class _Present(SourceFileLoader):
    """Loads a module that still exists, and adds its earlier names."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _EXTENSIONS.get(module.__name__.removeprefix("healmpi."), _forward)(module)


class _Gone:
    """Loads a module that no longer exists: its only successor, or one that asks all of them."""

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        return None

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        earlier = module.__name__.removeprefix("healmpi.")
        successors = _successors(earlier)
        if len(successors) == 1 and earlier not in _WITH_ATTRIBUTES:
            # After this function, Python uses the module that is in sys.modules.
            sys.modules[module.__name__] = _module(successors[0])
        else:
            _forward(module)


class _Finder:
    """Finds the modules that have aliases, and leaves all others to Python."""

    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        top, _, earlier = name.partition(".")
        if top != "healmpi":
            return None
        if f"{earlier}.".startswith(_MOVED_PREFIXES):
            # Python would find the file in the moved package, and load it a second time.
            exists = earlier in MOVED or PathFinder.find_spec(name, path)
            return ModuleSpec(name, _Gone) if exists else None  # type: ignore[arg-type]
        if earlier not in _WITH_ALIASES:
            return None
        spec = PathFinder.find_spec(name, path)
        # A folder without code, such as one that has kept only its __pycache__, has no origin.
        if spec is None or spec.origin is None:
            return ModuleSpec(name, _Gone, is_package=not MODULES[earlier])  # type: ignore[arg-type]
        if isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Present(name, spec.origin)
        return spec


sys.meta_path.insert(0, _Finder)
