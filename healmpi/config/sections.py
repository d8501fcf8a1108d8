"""The sections of the configuration.

Each consists of the general options below and of those that data sets, models and so on declare
(catalogue.py). In `nodes`, `view_size`, `hub_count` and others, 0 means "choose for me", since TOML
has no null. The sections that a Peer has too are in protocol/sections.py.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from healmpi.config.catalogue import AUTO, DATASETS, LEARNERS, MODELS, PARTITIONS, TASKS
from healmpi.config.protocol.sections import (
    ALGORITHM_SECTIONS,
    OWN,
    ClockSection,
    choices_of,
    local_option,
    with_declared,
)
from healmpi.config.protocol.sections import COMMON as COMMON
from healmpi.config.protocol.sections import LOCKSTEP as LOCKSTEP
from healmpi.config.protocol.sections import MOST_CYCLES as MOST_CYCLES
from healmpi.config.protocol.sections import RANDOM as RANDOM
from healmpi.config.protocol.sections import REALTIME as REALTIME
from healmpi.config.protocol.sections import SIMULATED as SIMULATED
from healmpi.config.protocol.sections import TIMED as TIMED
from healmpi.config.protocol.sections import RunSection as ProtocolRunSection
from healmpi.faults import plan
from healmpi.learning.augmentation import augment_option
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.network import machines, profiles
from healmpi.settings import NOTHING, RECORD, Section, option

DEFAULT_DATASET = "mnist10k"

UNSCALED = "none"
"""Value of `data.scaling` for features that stay as they are."""

BLOCK, CYCLIC = "block", "cyclic"
"""The values of `run.placement`, as Slurm names its distributions."""


@dataclass(frozen=True, slots=True)
class RunSection(ProtocolRunSection):
    """The algorithm, the number of nodes and the length of the run."""

    placement: str = option(
        BLOCK,
        "Which rank hosts which node. It changes the times of a run, but not what it learns.",
        choices=(BLOCK, CYCLIC),
        meanings={
            BLOCK: "each rank has consecutive nodes",
            CYCLIC: (
                "nodes go to the ranks in turn, which spreads servers and the hubs of small runs, "
                "since these have the lowest ids"
            ),
        },
        decides=NOTHING,
    )
    overlay_rests: bool = option(
        False,
        "Whether Elevator makes no steps between the warm-up cycles and the first fault, so that "
        "these cycles measure the averaging alone. The warm-up must be long enough for the hubs to "
        "emerge. Only in lockstep, see docs/classes.md.",
    )
    edited_files: tuple[str, ...] = option(
        (),
        "Files of custom code that you have edited since the run began, without changing what they "
        "compute, as for an import that has moved. The run then goes on, and records the edit.",
        decides=NOTHING,
    )


@dataclass(frozen=True, slots=True)
class DataSection(Section):
    """The data set, and how it is partitioned among the nodes."""

    title: ClassVar[str] = "data"
    dataset: str = option(
        AUTO,
        "The data set.",
        **choices_of(
            DATASETS,
            custom=OWN,
            auto=(
                "chosen from `factory`, `file` or `folder` if one is set; otherwise "
                f"{DEFAULT_DATASET}"
            ),
        ),
    )
    factory: str = option("", "'module:Class' of a custom data set, see docs/data.md.")
    options: dict[str, Any] = option({}, "Options of the custom data set.")
    partition: str = option(
        "iid",
        "How training samples are distributed to nodes.",
        **choices_of(PARTITIONS, custom="a custom one, given in `partition.factory`"),
    )
    local: bool = option(
        False,
        "Each rank reads only the files that it finds in `folder`, or its `file`, and each file is "
        "a node. No sample leaves its rank, see docs/local.md. `{rank}` and `{host}` in the path "
        "stand for the rank and its host name.",
    )
    validation_fraction: float = option(
        0.0,
        "Share of the training samples that is held out to choose hyperparameters. All scores are "
        "then computed on it instead of on the test part. 0: no validation part.",
        low=0.0,
        high=0.9,
    )
    test_samples: int = option(
        0,
        "Largest number of test samples that are scored, a random choice made with `split_seed`. "
        "0: all; for 'tokens', as many as have 65,536 tokens.",
        low=0,
    )
    split_seed: int = option(
        -1,
        "Seed that chooses the test and validation samples, and generates synthetic ones, so that "
        "they are the same for every run.seed. -1: run.seed.",
        low=-1,
        high=2**63 - 1,
    )
    scaling: str = option(
        "standard",
        "How features are scaled.",
        choices=("standard", UNSCALED),
        meanings={
            "standard": "to mean 0 and standard deviation 1 on the training samples",
            UNSCALED: "no scaling; custom models get integers from npz files unchanged, as tokens",
        },
    )
    augment: str = augment_option()


def split_seed_of(sections: Mapping[str, Any]) -> int:
    """The seed with which the data are loaded and split."""
    given: int = sections["data"].split_seed
    return given if given >= 0 else int(sections["run"].seed)


@dataclass(frozen=True, slots=True)
class PartitionSection(Section):
    """A custom partition, instead of those that data.partition offers."""

    title: ClassVar[str] = "partition"
    factory: str = option("", "'module:Class' of a custom partition, see docs/data.md.")
    options: dict[str, Any] = option({}, "Options of the custom partition.")


OWN_IF_ANY = "own"
"""The value of `task.score` for the task's first score, on each node's own test samples if any."""


@dataclass(frozen=True, slots=True)
class TaskSection(Section):
    """What the models learn, and how they are scored."""

    title: ClassVar[str] = "task"
    name: str = option(
        AUTO,
        "The task.",
        **choices_of(
            TASKS,
            custom=OWN,
            auto="from `factory` if set, otherwise the data set's default task",
        ),
    )
    factory: str = option("", "'module:Class' of a custom task, see docs/models.md.")
    options: dict[str, Any] = option({}, "Options of the custom task.")
    score: str = option(
        AUTO,
        "The score by which the run is judged: one of the task's, or 'auc' or 'macro_f1' for "
        "classification and multi-label. With `own_` before its name it is measured on each node's "
        "own test samples, and with `mean_model_` on the mean of all models. Empty: the task's "
        "first. 'own': that one with `own_`, if nodes have such samples. 'auto': 'own' if the run "
        "or another one of its suite has `model.local`, otherwise empty.",
    )
    goals: tuple[float, ...] = option(
        (),
        "Target values of `score`. The results record when each is reached. For accuracy, "
        "0.85, 0.90 and 0.95 are always included.",
        decides=RECORD,
    )


@dataclass(frozen=True, slots=True)
class ModelSection(Section):
    """The model that the nodes train."""

    title: ClassVar[str] = "model"
    name: str = option(
        AUTO,
        "The network.",
        **choices_of(
            MODELS,
            custom=OWN,
            auto="from `factory` if set, otherwise the data set's default model",
        ),
    )
    factory: str = option(
        "",
        "'module:function' of a custom model. function() or function(input_shape, classes) returns "
        "a torch.nn.Module.",
    )
    options: dict[str, Any] = option({}, "Options of the custom model, see docs/models.md.")
    initial: str = option(
        "common",
        "Initial models: 'common', the same for all nodes; 'independent', a random one for each.",
        choices=("common", "independent"),
    )
    start: str = option(
        "",
        "File with the weights from which all nodes start: .safetensors, or .pt with a "
        "state_dict. Names and shapes must be those of this run's network. Only the last layer "
        "may differ in its number of outputs; that layer is then initialized randomly. Empty: "
        "random weights.",
    )
    local: tuple[str, ...] = local_option()


@dataclass(frozen=True, slots=True)
class LearnerSection(Section):
    """How a node trains on its shard."""

    title: ClassVar[str] = "learner"
    kind: str = option(
        "auto",
        "Whether the nodes of a rank are trained together or one after another.",
        **choices_of(LEARNERS),
    )


NO_LEDGER, LOG = "none", "log"


@dataclass(frozen=True, slots=True)
class LedgerSection(Section):
    """Signed records with which nodes can check their hubs, see docs/ledger.md."""

    title: ClassVar[str] = "ledger"
    kind: str = option(
        NO_LEDGER,
        "Whether nodes keep a ledger.",
        choices=(NO_LEDGER, LOG),
        meanings={
            NO_LEDGER: "no ledger",
            LOG: "each node publishes its models with signed records, in the folder OUT.h5.ledger",
        },
    )
    check_rate: float = option(
        0.0,
        "Probability that a client recomputes a global model that it receives, and one of the "
        "hub averages in it. All nodes drop a hub that is proven false.",
        low=0.0,
        high=1.0,
    )
    unanswered_limit: int = option(
        0,
        "A client drops a hub that has averaged this many of its models in a row without an "
        "answer. Lost answers count too, so a correct hub can be dropped. 0: no limit.",
        low=0,
        high=1_000_000,
    )
    keys: str = option(
        "",
        "Folder with the Ed25519 key of each node: node-0.pem, node-1.pem and so on. Empty: the "
        "keys are derived from run.seed, and are not secret.",
    )


@dataclass(frozen=True, slots=True)
class NetworkSection(Section):
    """The simulated network. It has no effect if clock.kind is 'lockstep'."""

    title: ClassVar[str] = "network"
    profile: str = option(
        "none",
        "'none': one microsecond per message; 'uniform': all links are equal, with the values "
        f"below; {', '.join(map(repr, profiles.shipped()))}; or a TOML file, see docs/clocks.md.",
    )
    latency_ms: float = option(10.0, "'uniform': one-way latency.", low=0.0, high=1e6)
    jitter_ms: float = option(
        0.0, "'uniform': largest random addition to the latency.", low=0.0, high=1e6
    )
    rate_mbit: float = option(
        0.0, "'uniform': upload and download rate of a node. 0: unlimited.", low=0.0, high=1e9
    )
    model_mb: float = option(
        0.0,
        "Simulated size of a model on the links, in megabytes. 0: its real size.",
        low=0.0,
        high=1e6,
    )
    loss: float = option(
        0.0,
        "Share of the messages that are lost, in addition to the loss of the profile.",
        low=0.0,
        high=1.0,
    )
    gemodel: tuple[float, ...] = option(
        (),
        "Loss in bursts on each directed link (Gilbert-Elliott model): p, r, 1-h, 1-k as in netem.",
        low=0.0,
        high=1.0,
    )
    unreachable: float = option(
        0.0,
        "Share of the nodes that accept no connections, so that two of them cannot talk. Node 0 "
        "and fixed servers always accept them. 0: as the profile says.",
        low=0.0,
        high=1.0,
    )
    server_mbit: float = option(
        0.0,
        "Upload and download rate of a server, and of any standby that takes its place. Hubs and "
        "the members of an all-reduce never have it. 0: that of any other node.",
        low=0.0,
        high=1e9,
    )


@dataclass(frozen=True, slots=True)
class ComputeSection(Section):
    """Simulated speed and availability of nodes, unless clock.kind is 'lockstep'.

    In real time, training takes at least this long.
    """

    title: ClassVar[str] = "compute"
    profile: str = option(
        "none",
        "Speed of the nodes.",
        choices=tuple(machines.PROFILES),
        meanings={name: one.doc for name, one in machines.PROFILES.items()},
    )
    sample_ms: float = option(
        0.0,
        "Time that a typical node needs to train on one sample. 0: use the profile's value.",
        low=0.0,
        high=1e6,
    )
    straggler_share: float = option(0.2, "'stragglers': share of slow nodes.", low=0.0, high=1.0)
    straggler_factor: float = option(
        5.0, "'stragglers': how many times slower they are.", low=1.0, high=1e6
    )
    availability: str = option(
        machines.ALWAYS,
        "When nodes are available: 'always'; 'markov', alternately available and absent; or a "
        "table of absences with the columns node, from, and to or duration, in seconds since the "
        "run began unless it names a unit. A node that is absent at the start of a cycle skips "
        "it and returns with its old state.",
    )
    on_s: float = option(
        600.0, "'markov': mean time for which a node is available.", above=0.0, high=1e9
    )
    off_s: float = option(
        60.0, "'markov': mean time for which a node is absent.", above=0.0, high=1e9
    )


@dataclass(frozen=True, slots=True)
class EvaluationSection(Section):
    """When models are evaluated on the common test set."""

    title: ClassVar[str] = "evaluation"
    every: int = option(
        1,
        "Cycles between evaluations. The last cycle is always evaluated. 0: never.",
        low=0,
        decides=RECORD,
    )
    every_s: float = option(
        0.0,
        "Seconds between evaluations, which take place at the end of a cycle. Not available in "
        "lockstep. 0: use `every`.",
        low=0.0,
        high=1e9,
        decides=RECORD,
    )
    nodes: int = option(
        0,
        "Number of live nodes that are evaluated, sampled each time. 0: all.",
        low=0,
        decides=RECORD,
    )


@dataclass(frozen=True, slots=True)
class ResultsSection(Section):
    """What is written to the results file, and how often."""

    title: ClassVar[str] = "results"
    views_every: int = option(
        1, "Cycles between recorded views of the overlay. 0: never.", low=0, decides=RECORD
    )
    flush_every: int = option(
        5,
        "Cycles between flushes of the part files. A killed job loses at most this many cycles.",
        low=1,
        decides=NOTHING,
    )
    save_models: bool = option(
        False, "Whether to store the final model of each node.", decides=RECORD
    )
    headline: bool = option(
        False,
        "Whether to record the figures of class C: the speed of a cycle beside that of a plain "
        "MPI_Allreduce, and the time to heal. Only in lockstep, see docs/classes.md.",
        decides=RECORD,
    )
    trackers: tuple[str, ...] = option(
        (),
        "Experiment trackers that show the scores during the run (in real time, scores are known "
        "only at the end). TensorBoard reads the folder `runs` beside the results file. W&B runs "
        "offline and writes to `wandb`, and MLflow writes `mlflow.db`, unless environment "
        "variables such as WANDB_MODE or MLFLOW_TRACKING_URI name a server.",
        choices=("tensorboard", "wandb", "mlflow"),
        decides=NOTHING,
    )
    audit: str = option(
        "auto",
        "Whether to check all averages by recomputing them serially: 'on', 'off', or 'auto' "
        "(only in small runs).",
        choices=("auto", "on", "off"),
        decides=RECORD,
    )
    journal_mb: float = option(
        1000.0,
        "Real time: largest size of each rank's journal for `healmpi replay`. A message"
        " takes 40 bytes. 0: no journal.",
        low=0.0,
        high=1e9,
        decides=NOTHING,
    )
    wire_checks: bool = option(
        False,
        "Whether MPI messages carry a CRC-32. A mismatch makes the run INVALID.",
        decides=NOTHING,
    )


@dataclass(frozen=True, slots=True)
class LimitsSection(Section):
    """Limits that end a run that would hang, or refuse one that cannot fit. They change no result."""

    title: ClassVar[str] = "limits"
    step_timeout_s: float = option(
        600.0,
        "Longest time that a rank waits for the others to finish a step, training included.",
        above=0.0,
        decides=NOTHING,
    )
    check_memory: bool = option(
        True,
        "Whether to refuse a run that needs more memory than the machine, its cgroup, the Slurm "
        "job or `ulimit` allows.",
        decides=NOTHING,
    )


def _sections() -> dict[str, type[Section]]:
    """All sections by title, in the order in which they are written.

    They contain the general options above and the declared ones.
    """
    shipped: list[Any] = [*DATASETS.values(), *PARTITIONS.values(), *TASKS.values()]
    shipped += [*MODELS.values(), *LEARNERS.values()]
    general = (RunSection, DataSection, PartitionSection, TaskSection, ModelSection, LearnerSection)
    sections: list[type[Section]] = [
        *(with_declared(kind, shipped) for kind in general),
        *ALGORITHM_SECTIONS,
        plan.FaultsSection,
        LedgerSection,
        PrivacySettings,
        ClockSection,
        NetworkSection,
        ComputeSection,
        EvaluationSection,
        ResultsSection,
        LimitsSection,
    ]
    return {kind.title: kind for kind in sections}


SECTIONS = _sections()
