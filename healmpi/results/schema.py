"""Declares every dataset of a results file: name, type, dimensions, unit and meaning.

`TABLES` contains the datasets of the merged file. Part files, merged files, the values for missing
ranks and docs/reference.md are derived from it. Booleans are stored as int8 with the attribute
dtype="bool". HDF5 has no booleans, netCDF readers reject h5py's replacement, and xarray converts
this form back to booleans. The attribute of a unit is `unit`, since netCDF readers would convert a
dataset with `units` to time spans. Numbers are stored in chunks with a checksum (fletcher32), and
large tables with gzip.

Groups and dimensions always exist, possibly with length 0. Only figures of merit, facts about ranks,
long lists of members and `models/parameters` can be absent. In `ranks`, a missing value is 0, nan or
empty. Some details:

    cycles/seconds   `train` and `group` are measured for each node. The other phases are measured
                     for a rank, and split equally among its nodes. With `ranks/tail_s` they add up
                     to the rank's wall time
    global_share     the inverse square of the factor by which the cycle's global models multiply
                     a node's noise: 1/16 for a mean of 16
    own_accuracy     leaves out classes without test samples
    own_r2           uses the variance of the node's own targets
    groups_...       count each hub group once. Its cycle, attempt and epoch identify it

`hash` in `config` is the first 16 digits of the SHA-256 of `json`. healmpi prints the hash of
`changed` instead, which stays the same when a later version adds options.

Besides those in docs/results.md, `provenance` can have these attributes:

    learner                       the learner that ran
    memory_format                 see MEMORY_FORMAT
    topology, rule, average, data, partition, task, model
                                  custom code, with its file in NAME_file and NAME_sha256. The same
                                  endings record the files of `samples`, a `pretrained` model, an
                                  adapter's `base`, a `network` and `absences`
    data_read, class_names        a description of the data, and their classes as JSON
    majority_accuracy             the accuracy of always predicting the most frequent class
    network_facts                 for data of the user: the features, their scaling and the classes
    tested_on                     with `data.local`: the samples that are scored
    regions                       the region of the network that each node is in
    rank_of_nodes                 the rank of each node; absent for blocks of consecutive nodes
    handicaps                     a JSON list, which the notes of `summary` repeat
    newcomer_ids, newcomer_start  under churn: 'new' or 'reused', and 'ask' or 'train'
    healed_by                     when the run counts as healed, see healing.py
    privacy_remarks               a line for each thing that epsilon does not cover, and whether
                                  the noise follows from the seed
    earlier_jobs, privacy_plan    see EARLIER and PRIVACY_PLAN
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from . import ResultsError as ResultsError
from .scores import (
    ACCURACY,
    ACCURACY_TARGETS,
    MEAN_MODEL,
    OWN,
    StoredScore,
    goals_of,
    prefix_of,
    scores_of,
)

SCHEMA = "healmpi-results"
PART_SCHEMA = "healmpi-results-part"
PEER_SCHEMA = "healmpi-peer-log"
SCHEMA_VERSION = "1.24"
"""A reader must reject files with another major version.

A higher minor version only adds data, which older readers can ignore.
"""

MEANINGS = {
    "phase": {
        "train": "local training steps of the node",
        "messaging": "handling and transferring messages",
        "wait": "waiting for other ranks within a superstep",
        "group": "reductions among hubs in which the node takes part",
        "harness": (
            "recording, auditing and writing a cycle, and waiting for other ranks that do so"
        ),
        "evaluation": "evaluating models on the test set",
    },
    "outcomes": {
        "averaged": "the members averaged their models",
        "abandoned": "given up because a member stopped responding",
        "solo": "no other hub answered; the hub continues with its own average",
        "empty": "the group completed, but no member had a model",
        "alone": "all attempts were used up; the hub continues with its own average",
        "split": "given up; the coordinator had given other hubs a different member list",
    },
    "states": {
        "finished": "a complete part file",
        "unfinished": "a part file that ends early",
        "missing": "no part file",
        "unreadable": "a part file that cannot be read",
    },
}
"""Values of the dimension `phase`, of `groups/outcome` and of `ranks/state`.

Files store indices, so their order must not change.
"""

PHASES, GROUP_OUTCOMES, RANK_STATES = (tuple(values) for values in MEANINGS.values())

KIND_BYTES, DETAIL_BYTES, FACT_BYTES, DIGEST_BYTES, SCORE_BYTES = 16, 128, 128, 64, 32
"""Maximum lengths of texts in datasets, in bytes of UTF-8. Longer texts are truncated.

KIND_BYTES equals `messages.LONGEST_NAME`.
"""

PART_FILES = "rank-*.h5"
"""Pattern of the names of part files."""

EARLIER, COMPUTED_DIFFERENTLY = "earlier_jobs", "computed_differently"
DIFFERENT_FROM = "computed_differently_from"
"""Attributes of `provenance` if a run was resumed with another version or number of ranks.

They say who computed which cycles, what was corrected on the way, and the first cycle after the
last correction.
"""

EDITED = "edited_files"
"""Attribute of `provenance` that records the use of `run.edited_files`."""

MEMORY_FORMAT = "memory_format"
"""Attribute of `provenance`: 'channels-last' or 'contiguous', which a file without it had."""

CORRECTED_IN = "corrected_in"
"""Attribute of `provenance`: the first value of `computation` that computes the run in this way."""

UNRECORDED = 2
"""The `computation` of results that record none: those of healmpi 0.1."""

OUTDATED = "outdated-"
"""How the folders begin to which a suite moves the runs that a correction concerns."""

SUITE = "suite"
"""Attribute of `provenance` in a run of a suite: a JSON object, see docs/formats.md."""

CLASS = "benchmark_class"
"""Attribute of `provenance` in a run that was started as a class: a JSON object, see class_claim.py."""

PRIVACY_PLAN = "privacy_plan"
"""Attribute of `provenance` in a private run, a JSON object.

It has the run's `noise`, and bounds for nodes without rows: the highest `rate`, and the most
`steps` of a training. `randomness` is 'seed' or 'system'; a file without it had seeded noise.
"""


def has_secret_noise(provenance: Mapping[str, Any]) -> bool:
    """Whether the run with these attributes has drawn noise from the operating system."""
    return json.loads(provenance.get(PRIVACY_PLAN, "{}")).get("randomness") == "system"


REASON_CHARACTERS, MOST_REASONS = 500, 100


@dataclass(frozen=True, slots=True)
class FigureOfMerit:
    """A number that summarises a run."""

    name: str
    value: float
    unit: str


COMMITTED = ("cycles", "views", "groups", "members", "faults")
"""Entries of a part's dataset `committed`: they count the rows of its growing tables."""

ONCE = "once"


@dataclass(frozen=True, slots=True)
class Column:
    """A dataset.

    - name, dtype, dims: its name, type on disk and dimensions
    - unit, doc: its unit and meaning
    - missing: value for nodes and ranks without data
    - in_parts: how parts store it. For a growing table, the entry of COMMITTED that counts its
      rows; ONCE: it is written in one piece; '': parts do not have it
    """

    name: str
    dtype: str
    dims: tuple[str, ...]
    unit: str
    missing: float | int | bytes
    doc: str
    in_parts: str = ""

    @property
    def is_scale(self) -> bool:
        """Whether it is a dimension of its group, like a coordinate in netCDF."""
        return self.dims == (self.name,)


def _in_parts(how: str, *columns: Column) -> tuple[Column, ...]:
    return tuple(replace(column, in_parts=how) for column in columns)


SCALES = {
    "cycle": (
        "i4",
        "cycle",
        "number of the cycle: learning cycles start at 1, warm-up cycles end at 0",
    ),
    "node": ("i4", "node", "id of the node"),
    "kind": (f"S{KIND_BYTES}", "text", "kind of message"),
    "phase": (f"S{max(map(len, PHASES))}", "text", "phase of the cycle"),
    "score": (
        f"S{SCORE_BYTES}",
        "text",
        "name of a score of the task, main score first; empty for classification, which uses `accuracy`",
    ),
    "number": (f"S{SCORE_BYTES}", "text", "name of a number that the rule records"),
    "slot": ("i4", "1", "position in the view"),
    "report": ("i4", "1", "index of the report"),
    "member": ("i4", "1", "position in the list of members"),
    "list": ("i4", "1", "index of a long list of members"),
    "place": ("i4", "1", "position in a long list of members"),
    "fault": ("i4", "1", "index of the fault"),
    "label": ("i4", "1", "class label"),
    "boundary": ("i4", "1", "node whose samples start here, plus one entry for the end"),
    "sample": ("i4", "1", "position in `sample_indices`; int64 if there are 2^31 or more"),
    "parameter": ("i4", "1", "position in the parameter vector"),
    "rank": ("i4", "1", "MPI rank"),
}
"""Type, unit and meaning of each dimension."""


def _scales(*names: str) -> tuple[Column, ...]:
    kinds = ((name, *SCALES[name]) for name in names)
    return tuple(Column(name, dtype, (name,), unit, 0, doc) for name, dtype, unit, doc in kinds)


# Cycles and views.

_NODE = ("cycle", "node")
_KIND = ("cycle", "node", "kind")

CYCLE_COLUMNS = _in_parts(
    "cycles",
    Column("accuracy", "f4", _NODE, "1", np.nan, "accuracy of the node's model on the common test set; nan: not evaluated"),
    Column("loss", "f4", _NODE, "nat", np.nan,
        "mean loss on the common test set; nan with a finite `accuracy` means that the model diverged"),
    Column("scores", "f4", ("cycle", "node", "score"), "1", np.nan,
        "scores of the node's model on the common test set; nan: not evaluated"),
    Column("own_accuracy", "f4", _NODE, "1", np.nan,
        "accuracy on the common test set with each class weighted by its share in the node's training shard; "
        "if the data are partitioned by owner, accuracy on the test samples of the node's owners; nan: not evaluated"),
    Column("backdoor_success", "f4", _NODE, "1", np.nan,
        "share of test samples from other classes that are classified as the attack's target class once the trigger is added; "
        "nan: no backdoor attack"),
    Column("train_loss", "f4", _NODE, "nat", np.nan,
        "mean training loss over the local steps of the cycle; valid only where `trained` is true"),
    Column("trained", "i1", _NODE, "bool", 0, "whether the node trained in the cycle"),
    Column("alive", "i1", _NODE, "bool", 0, "whether the node was alive at the end of the cycle"),
    Column("is_hub", "i1", _NODE, "bool", 0, "whether the node considered itself a hub at the end of the cycle"),
    Column("incarnation", "i4", _NODE, "1", 0, "how often churn, or a restart without its state, has replaced the node with this id"),
    Column("staleness", "i4", _NODE, "cycle", -1,
        "cycles since the node last received and used a global model or another node's model; -1: never"),
    Column("model_crc32", "u4", _NODE, "1", 0, "CRC-32 of the model's float32 bytes at the end of the cycle; 0: not computed"),
    Column("seconds", "f8", ("cycle", "node", "phase"), "s", 0.0, "wall time that the node spent in each phase"),
    Column("messages_out", "i4", _KIND, "message", 0, "messages that the node sent, or queued at its uplink"),
    Column("messages_in", "i4", _KIND, "message", 0, "messages that the node accepted"),
    Column("messages_dropped", "i4", _KIND, "message", 0,
        "messages to the node that were lost to faults or still in transit at the end of the run"),
    Column("bytes_out", "i8", _KIND, "B", 0, "size of `messages_out`, headers included"),
    Column("bytes_in", "i8", _KIND, "B", 0, "size of `messages_in`, headers included"),
    # Only in simulated and real time; NaN in lockstep.
    Column("begin_s", "f8", _NODE, "s", np.nan, "time at which the node began the cycle; nan: it did not"),
    Column("end_s", "f8", _NODE, "s", np.nan, "time at which the node completed the cycle; nan: it did not"),
    Column("work_s", "f4", _NODE, "s", np.nan, "duration of the training that the node started in the cycle"),
    Column("uplink_s", "f4", _NODE, "s", np.nan, "time for which models sent in the cycle occupy the node's uplink"),
    Column("downlink_s", "f4", _NODE, "s", np.nan, "time for which models received in the cycle occupy the node's downlink"),
    Column("age_s", "f4", _NODE, "s", np.nan,
        "mean age of the received models that the node used, measured from when they were sent; nan: none"),
    Column("age_cycles", "f4", _NODE, "cycle", np.nan,
        "mean difference between the node's cycle and the senders' cycles, over the received models that it used; nan: none"),
    Column("models_refused", "i4", _NODE, "model", 0, "received models that the node rejected because they contain NaN or infinity"),
    Column("averages_short", "i4", _NODE, "average", 0,
        "averages that had too few models to tolerate the expected number of Byzantine nodes"),
    Column("averaged_accuracy", "f4", _NODE, "1", np.nan,
        "`accuracy` of the node's last averaged model, which it would hand to its user; "
        "before its first average, of the model that it holds"),
    Column("averaged_loss", "f4", _NODE, "nat", np.nan, "`loss` of the model of `averaged_accuracy`"),
    Column("averaged_scores", "f4", ("cycle", "node", "score"), "1", np.nan,
        "`scores` of the model of `averaged_accuracy`; nan for a score on the test samples of the node's owners"),
    Column("averaged_own_score", "f4", _NODE, "1", np.nan,
        "`own_accuracy`, or another main score on the test samples of the node's owners, of the model of `averaged_accuracy`"),
    Column("mean_model_score", "f4", _NODE, "1", np.nan,
        "main score of the mean of the last averaged models of all live nodes that are not Byzantine; "
        "nan: the node is not evaluated, or `task.score` does not ask for it"),
    Column("averaged_s", "f8", _NODE, "s", np.nan, "time of the node's last average; nan: there is none, or lockstep"),
    Column("consensus_distance", "f4", _NODE, "1", np.nan,
        "squared distance of the node's model from the mean of all live nodes' models; nan: not evaluated, or real time"),
    Column("link_bytes", "f8", _NODE, "B", np.nan,
        "bytes that have left the node in the cycle, with models counted as in `network.model_mb`"),
    Column("steps_trained", "i4", _NODE, "step", -1, "optimizer steps of the node's trainings that ended in the cycle; -1: not counted"),
    Column("steps_kept", "i4", _NODE, "step", -1,
        "steps of the node, of this or earlier cycles, that entered a common model in the cycle; -1: not counted"),
    Column("steps_open", "i4", _NODE, "step", -1,
        "steps of the node's last training, if its model has no others that are not yet in a common model; "
        "of its last two if rounds overlap; -1: not counted"),
    Column("private_steps", "i4", _NODE, "step", -1,
        "noisy steps of the trainings that the node began in the cycle, one a training with the unit 'node'; -1: not counted"),
    Column("sampling_rate", "f4", _NODE, "1", np.nan, "probability that a sample is in one of the `private_steps`; 1 with the unit 'node'"),
    Column("models_averaged", "i4", _NODE, "model", -1,
        "models in the global model that the node took in the cycle; 0: it took none; -1: not counted for `epsilon_global`"),
    Column("global_share", "f4", _NODE, "1", np.nan,
        "what the cycle's global models tell about an update of the node, as a share of the update's own Renyi divergence; "
        "infinity: no bound; nan: not counted"),
    Column("hubs_hash", "u4", _NODE, "1", 0,
        "the same number for all live nodes that name the same hubs or servers at the end of the cycle; 0: none, or not recorded"),
    Column("piece", "i4", _NODE, "node", -1,
        "smallest id among the live nodes to which views connect the node at the end of the cycle; "
        "-1: not recorded, as where hubs are elected or nothing can fail"),
    Column("rule_numbers", "f8", ("cycle", "node", "number"), "1", np.nan,
        "mean of the values that the node's rule has passed to `record_number` in the cycle; nan: none"),
)  # fmt: skip
"""Data about every node in every cycle: the array fields of rows.CycleRows."""

AVERAGED = ("averaged_accuracy", "averaged_loss", "averaged_scores", "averaged_s")
"""Columns about the last averaged model of each node."""

STEPS = ("steps_trained", "steps_kept", "steps_open")
"""Columns about what becomes of training steps. They are not counted in real time."""

PRIVATE = ("private_steps", "sampling_rate", "models_averaged", "global_share")
"""Columns about what nodes spend of their privacy."""

OF_ALL = ("ticks", "time_s", "common_hubs", "disturbed")
"""Columns with one value per cycle, which is the same in all parts."""

SIMULATED = ("begin_s", "end_s", "work_s", "uplink_s", "downlink_s", "age_s", "age_cycles")
"""Columns that exist only in simulated and real time."""

ROBUST = ("models_refused", "averages_short")
"""Columns that are usually 0.

They count models with NaN or infinity, and averages that cannot tolerate enough Byzantine nodes.
"""

CLASS_ACCURACY = Column("class_accuracy", "f4", ("cycle", "label"), "1", np.nan,
    "accuracy on the test samples of one class, mean over the evaluated live nodes; nan: not "
    "evaluated, or no such samples")  # fmt: skip
"""A quotient of sums over all ranks.

Parts contain whole numbers, so its bits do not depend on the number of ranks.
"""

CLASS_HITS = Column("class_hits", "i8", ("cycle", "label"), "sample", 0,
    "correctly classified test samples, summed over the evaluated nodes", "cycles")  # fmt: skip

_CYCLES = (
    *_in_parts(
        "cycles",
        *_scales("cycle"),
        Column("ticks", "i4", ("cycle",), "tick", 0, "supersteps in the cycle; 0 in simulated and real time"),
        Column("time_s", "f8", ("cycle",), "s", np.nan, "time at the end of the cycle; nan in lockstep"),
        Column("common_hubs", "i4", ("cycle",), "node", -1,
            "number of ids that are in the views of all live nodes; counted only in overlay-only runs, otherwise -1"),
        Column("disturbed", "i1", ("cycle",), "1", -1,
            "1: the fault plan has partitioned the network or lost messages in the cycle; 0: it has not; -1: not recorded"),
    ),
    *_scales("node", "kind", "phase", "label", "score", "number"),
    Column("score_unit", f"S{SCORE_BYTES}", ("score",), "text", b"", "unit of the score"),
    Column("higher_is_better", "i1", ("score",), "bool", 0, "whether larger values of the score are better"),
    Column("carries_model", "i1", ("kind",), "bool", 0, "whether messages of this kind carry a model"),
    *CYCLE_COLUMNS,
    CLASS_ACCURACY,
)  # fmt: skip

VIEWS = Column("views", "i4", ("cycle", "node", "slot"), "node", -1,
    "ids in the node's view; in Elevator the preferred ids come first; -1: empty", "views")  # fmt: skip

_OVERLAY = (*_in_parts("views", *_scales("cycle")), *_scales("node", "slot"), VIEWS)

# Hub groups and faults.

_REPORT, _FAULT = ("report",), ("fault",)

GROUP_COLUMNS = _in_parts(
    "groups",
    Column("cycle", "i4", _REPORT, "cycle", 0, "cycle of the attempt"),
    Column("attempt", "i4", _REPORT, "1", 0, "number of the attempt within the cycle"),
    Column("epoch", "i8", _REPORT, "1", 0, "identifies the group; the members of an epoch never change"),
    Column("node", "i4", _REPORT, "node", 0, "the member that reports the attempt"),
    Column("coordinator", "i4", _REPORT, "node", 0, "the member that formed the group"),
    Column("outcome", "i1", _REPORT, "index", 0, "index into the attribute `outcomes`"),
    Column("reused", "i1", _REPORT, "bool", 0, "whether the group of the previous round was reused"),
    Column("weight", "i4", _REPORT, "1", 0,
        "weight of the reporting member's average; with a custom client_weight, the upper 32 bits of that float64"),
    Column("seconds", "f8", _REPORT, "s", 0.0, "wall time that the reporting member spent on the attempt"),
    Column("size", "i4", _REPORT, "node", 0, "number of members"),
)  # fmt: skip
"""Fields of rows.GroupRow with one value per report."""

MEMBERS = Column("members", "i4", ("report", "member"), "node", -1,
    "ids of the members in ascending order; -1: padding, or they are in `long_lists`", "members")  # fmt: skip
"""Parts contain the concatenated lists, since the largest size is known only at the end.

There, the single number -N in place of a list of two or more means that of the report N rows before.
Up to schema 1.23, only long lists were replaced.
"""

LONGEST_SHORT_LIST = 1000
"""A longer list of members is stored once. Each member reports it, which would give their square."""

LONG_LISTS = (
    *_scales("list", "place"),
    Column("long_lists", "i4", ("list", "place"), "node", -1,
        "the members of groups that have more than 1,000, like `members`; only if there are such groups"),
    Column("long_list", "i4", _REPORT, "index", -1, "the row of `long_lists` with the report's members; -1: none"),
)  # fmt: skip

FAULT_COLUMNS = _in_parts(
    "faults",
    Column("cycle", "i4", _FAULT, "cycle", 0, "cycle of the fault"),
    Column("tick", "i8", _FAULT, "tick", 0, "tick of the fault, counted from the start of the run; -1: at the end of the cycle"),
    Column("node", "i4", _FAULT, "node", 0, "the affected node; -1: none"),
    Column("kind", f"S{KIND_BYTES}", _FAULT, "text", b"",
        "'crash', 'restart', 'churn', 'loss' (of messages), 'partition' or 'byzantine'; 'none': an event found too few victims"),
    Column("detail", f"S{DETAIL_BYTES}", _FAULT, "text", b"",
        "depends on `kind`: the crash point, what the node restarts from, the new node's incarnation, "
        "the Byzantine behaviour, the messages lost, or the event "
        "that found too few victims"),
)  # fmt: skip
"""The fields of rows.FaultRow."""

# Data sets and models of the nodes.

_PARTITION = (
    *_scales("node", "label", "boundary", "sample"),
    # In a part, offsets count from the first sample of that part.
    Column("node_offsets", "i8", ("boundary",), "sample", 0, "node n holds `sample_indices[node_offsets[n]:node_offsets[n + 1]]`", ONCE),
    Column("sample_indices", "i8", ("sample",), "1", 0, "indices into the training set", ONCE),
    Column("label_counts", "i8", ("node", "label"), "sample", 0, "number of training samples by node and label", ONCE),
    Column("test_counts", "i8", ("label",), "sample", 0, "number of samples in the common test set by label", ONCE),
)  # fmt: skip

_MODELS = (
    *_scales("node", "parameter"),
    Column("sha256", f"S{DIGEST_BYTES}", ("node",), "text", b"",
        "SHA-256 of the final model's float32 bytes, hexadecimal; empty: no model", ONCE),
    Column("parameters", "f4", ("node", "parameter"), "1", np.nan,
        "parameters of the final model; only with `results.save_models`; nan: no model", ONCE),
)  # fmt: skip

# Facts about ranks.

_RANK = ("rank",)

_TEXT = f"S{FACT_BYTES}"

_RANKS = (
    *_scales("rank"),
    Column("state", "i1", _RANK, "index", 0, "state of the rank's part file: index into the attribute `states`"),
    Column("survivors_finished", "i1", _RANK, "bool", 0, "whether all nodes of the rank that had not crashed finished the run"),
    Column("first_node", "i4", _RANK, "node", -1, "first hosted node; without `rank_of_nodes` the others follow; -1: none or no part"),
    Column("node_count", "i4", _RANK, "node", 0, "number of hosted nodes; 0: none, or no readable part"),
    Column("cycles", "i4", _RANK, "cycle", 0, "number of cycles that the rank wrote"),
    Column("host", _TEXT, _RANK, "text", b"", "host name"),
    Column("wall_s", "f8", _RANK, "s", np.nan, "wall time of the run, start-up excluded"),
    Column("startup_s", "f8", _RANK, "s", np.nan, "wall time of the start-up"),
    Column("checkpoint_s", "f8", _RANK, "s", np.nan, "wall time of saving checkpoints"),
    Column("tail_s", "f8", _RANK, "s", np.nan, "wall time after the last cycle: writing it, and waiting for other ranks that do so"),
    Column("models_scored", "f8", _RANK, "model", np.nan, "models evaluated since the last start; a shared one counts in part"),
    Column("peak_memory_bytes", "i8", _RANK, "B", 0, "largest resident memory of the process up to the last cycle, libraries included"),
    Column("expected_memory_bytes", "i8", _RANK, "B", 0, "the estimate of `peak_memory_bytes` before the run"),
    Column("model_bytes", "i8", _RANK, "B", 0, "size of a model; only with `results.headline`"),
    Column("allreduce_s", "f8", _RANK, "s", np.nan, "see the figure of merit; it is the same for all ranks"),
    Column("bare_s", "f8", _RANK, "s", np.nan, "see the figure of merit; it is the same for all ranks"),
    Column("core_wait_share", "f8", _RANK, "1", np.nan, "share of its time that the rank waited for a core; only with `results.headline`"),
    Column("damage", _TEXT, _RANK, "text", b"", "what is wrong with the rank's part file; empty: nothing"),
    Column("incident", _TEXT, _RANK, "text", b"", "real time: the death or the longest silence of the rank, in a sentence; empty: none"),
)  # fmt: skip


def fact_column(name: str, values: Sequence[str | bytes | int | float | None]) -> Column:
    """The column of a fact about ranks. For an undeclared fact it is derived from the values.

    - values: value of each rank; None: the rank does not have it

    Whole numbers are counts, and 0 where they are missing.
    """
    declared = next((column for column in _RANKS if column.name == name), None)
    if declared is not None:
        return declared
    doc = name.replace("_", " ")
    if any(isinstance(value, str | bytes) for value in values):
        return Column(name, _TEXT, _RANK, "text", b"", doc)
    whole = all(isinstance(value, int) for value in values if value is not None)
    dtype, missing = ("i8", 0) if whole else ("f8", np.nan)
    return Column(name, dtype, _RANK, "s" if name.endswith("_s") else "1", missing, doc)


# Figures of merit.

_AFTER_FAULTS = {
    "cycles_after_faults": ("cycle",
        "cycles from the end of the last fault to the end of the run; 0: faults lasted until the end; only if a fault has hit"),
    "healed": ("1", "1: in these cycles all live nodes were connected again and agreed on their hubs, if any; 0: they never did"),
    "cycles_to_heal": ("cycle", "cycles from the end of the last fault until the run had `healed`; 1: by the end of the first one"),
    "seconds_to_heal": ("s", "duration of the `cycles_to_heal`; not in lockstep"),
    "recovery_s": ("s",
        "time from the last fault until the mean accuracy is back at its value before the first fault; 0: it never dropped"),
    "noticed_ms": ("ms",
        "time from the first death of a rank until all surviving ranks had detected it; only if ranks have died"),
    "healed_ms": ("ms",
        "time from the first death of a rank until hubs first averaged without the dead nodes; only if ranks have died"),
    "late_share": ("1", "share of the messages between ranks that took longer than nodes wait; only in real time on several ranks"),
    "idle_share": ("1", "share of the time in which live nodes did not train, over the learning cycles"),
    "hub_uplink_share": ("1", "uplink utilization of hubs and servers for models, over the learning cycles; above 1, a queue builds up"),
}  # fmt: skip

_OTHER_FIGURES = {
    "majority_accuracy": ("1", "accuracy of always choosing the most frequent class of the test samples"),
    "epsilon": ("1", "privacy that the node with the largest loss has spent, at `privacy.delta`, against a hub that sees single updates"),
    "epsilon_global": ("1", "the same against somebody who sees only global models; only with the unit 'node'"),
    "models_averaged_min": ("model", "fewest models in a global model that a node has taken; only if `epsilon_global` counts them"),
    "privacy_noise": ("1", "standard deviation of the noise, divided by `privacy.clip_norm`"),
    "consensus_distance": ("1", "mean `consensus_distance` of the live nodes in the last evaluated cycle; not in real time"),
    "kept_share": ("1",
        "share of the training steps that have entered a common model, without the last `steps_open` of live nodes; not in real time"),
    "backdoor_success_mean": ("1", "mean `backdoor_success` over the nodes that are not Byzantine; only with a backdoor attack"),
    "cycles_to_hubs": ("cycle",
        "first cycle in which the views of all live nodes had `hub_count` ids in common; only in overlay-only runs"),
    "common_hubs": ("node",
        "number of ids common to the last recorded views of all live, non-Byzantine nodes; only if the run has Byzantine nodes"),
    "lying_hubs": ("node", "number of Byzantine nodes among the `common_hubs`"),
    "ledger_share": ("1", "share of the ledger in the time of all phases except `evaluation`; it counts as `messaging`"),
    "ledger_bytes_share": ("1", "bytes that nodes fetched from the ledger, divided by the bytes of all messages"),
    "ledger_stored_bytes": ("B", "bytes that a node added to the ledger in a learning cycle, on average"),
    "checks": ("model", "global models that clients have recomputed with the ledger"),
    "proof_bytes": ("B", "mean size of the proofs that these checks have found; only if there were any"),
    "cycles_to_proof": ("cycle", "cycles from the start of the first Byzantine attack until the first proof; 0: in the same cycle"),
    "cycles_to_drop": ("cycle", "cycles from the start of that attack until the last time that a node dropped another"),
    "drops": ("node", "how often a node has dropped another because of the ledger; only if any has"),
    "models_unproven": ("model", "models rejected because their records or inputs were missing from the ledger; only if there were any"),
    "models_refused": ("model", "models rejected because they contain NaN or infinity; only if there were any"),
    "averages_short": ("average",
        "averages that had too few models to tolerate the expected number of Byzantine nodes; only if there were any"),
    "live_nodes": ("node", "number of live nodes in the last cycle"),
    "hubs": ("node", "number of live nodes that considered themselves hubs in the last cycle"),
    "wall_s": ("s", "longest wall time of a rank, start-up excluded"),
    "cycles_per_s": ("1/s", "recorded cycles, warm-up included, divided by `wall_s`"),
    "startup_s": ("s", "longest start-up of a rank: importing torch, reading the data and building the model"),
    **{
        f"{phase}_share": ("1", f"share of phase `{phase}` in the time of all phases, over all nodes and cycles")
        for phase in PHASES
    },
    "messages_per_cycle": ("message", "messages sent, of all kinds, per recorded cycle"),
    "model_messages_per_cycle": ("message", "messages sent that carry a model, per learning cycle"),
    "bytes_per_cycle": ("B", "`bytes_out` of all nodes and kinds, per recorded cycle"),
    "groups_created": ("group", "newly formed hub groups that completed an average, or had no model to average"),
    "groups_reused": ("group", "hub groups reused from the previous round that completed an average, or had no model to average"),
    "groups_abandoned": ("group", "hub groups that at least one member abandoned"),
    "groups_split": ("group",
        "hub groups whose members detected that the coordinator had given them different member lists; only if there were any"),
}  # fmt: skip

HEADLINE_FIGURES = {
    "peak_memory_mb": ("MB", "largest `peak_memory_bytes` of a rank; this and the following figures need `results.headline`"),
    "overlay_s": ("s", "wall time of the last warm-up cycle, which has only a step of the overlay"),
    "healing_cycles": ("cycle", "cycles from the first fault until all hubs average together again and each live node gets an average"),
    "healing_s": ("s", "wall time of the `healing_cycles`, without evaluation"),
    "allreduce_s": ("s", "trimmed mean of the wall time of a plain MPI_Allreduce of one model for each rank; only on several ranks"),
    "allreduce_gb_per_s": ("GB/s", "size of one model for each rank, divided by `allreduce_s`"),
    "timed_cycles": ("cycle", "cycles before the first fault in which each node gets an average, once their times are steady"),
    "cycle_s": ("s", "trimmed mean of the wall time of such a cycle, without evaluation"),
    "averaging_s": ("s", "like `cycle_s`, but without the training of the rank that has trained longest"),
    "averaging_interval": ("1", "half the width of the 95 % interval of `averaging_s`, as a share of it; needs 20 `timed_cycles`"),
    "busiest_link_models": ("model", "most models that a node receives, or sends, in such a cycle; the median over these cycles"),
    "allreduce_ratio": ("1", "`allreduce_s` divided by `averaging_s`"),
    "bare_s": ("s",
        "trimmed mean of the time of bare MPI calls that move and add the bytes of cycles before a fault; only for HEAL's rule over MPI"),
    "bare_ratio": ("1", "`bare_s` divided by `averaging_s`"),
    "averaging_gb_per_s_min": ("GB/s", "like the headline figure, for the slowest of these cycles"),
    "averaging_gb_per_s_max": ("GB/s", "like the headline figure, for the fastest of these cycles"),
    "averaging_gb_per_s": ("GB/s",
        "the headline figure: size of the models trained in such a cycle, divided by `averaging_s`; only with an interval of at most 0.1"),
}  # fmt: skip


def figures_of(
    scores: Sequence[StoredScore], goals: Sequence[str], prefix: str = ""
) -> dict[str, Column]:
    """The figures of merit that a run can have, by name, in their order.

    - scores: the scores of the run, the main one first
    - goals: target values of the leading score; the file records when each was reached
    - prefix: that of the leading score, see `scores.prefix_of`
    """
    (main, *others), worst = scores, "lowest" if scores[0].higher_is_better else "highest"
    leading = main.with_prefix(prefix).name
    mean, last, goal = f"{main.name}_mean", main.worst_name, f"mean averaged {leading} of at "
    goal += "least" if main.higher_is_better else "most"
    only = "only if the run has Byzantine nodes"
    first = {
        OWN: {
            f"honest_averaged_{leading}_mean": (main.unit, f"`averaged_{leading}_mean` over the nodes that are not Byzantine; {only}"),
            f"averaged_{leading}_mean": (main.unit, f"mean `averaged_own_score` of the nodes of `{mean}`"),
        },
        MEAN_MODEL: {f"{leading}_mean": (main.unit, "`mean_model_score` in the last evaluated cycle")},
    }  # fmt: skip
    declared = {
        **first.get(prefix, {}),
        f"honest_averaged_{mean}": (main.unit, f"`averaged_{mean}` over the nodes that are not Byzantine; {only}"),
        f"averaged_{mean}": (main.unit, f"mean {main.name} of the live nodes' last averaged models, in the last evaluated cycle"),
        mean: (main.unit, f"mean {main.name} of the models that live nodes hold in the last evaluated cycle"),
        f"{main.name}_std": (main.unit, f"standard deviation of the {main.name} over the nodes of `{mean}`"),
        f"{main.name}_{last}": (main.unit, f"{worst} {main.name} of the nodes of `{mean}`"),
        **{f"{one.name}_mean": (one.unit, f"mean {one.name} of the nodes of `{mean}`") for one in others},
        **{f"{one.name}_{last}": (one.unit, f"{worst} {one.name} of the nodes of `{mean}`") for one in others if one.name.startswith(OWN)},
        "own_accuracy_mean": ("1",
            "mean `own_accuracy` of the nodes of `accuracy_mean`: test classes are weighted as in each node's training shard"),
        "own_accuracy_min": ("1", "lowest `own_accuracy` of these nodes; only if the data are partitioned by owner"),
        "loss_mean": (main.loss_unit, f"mean test loss of the nodes of `{mean}`"),
        **{f"averaged_{one.name}_mean": (one.unit, f"mean {one.name} of the last averaged models of the nodes of `{mean}`")
           for one in others if not one.name.startswith(OWN)},
        "averaged_loss_mean": (main.loss_unit, f"mean test loss of the models of `averaged_{mean}`"),
        **{f"cycles_to_{one}": ("cycle", f"first evaluated cycle with a {goal} {one}") for one in goals},
        **{f"seconds_to_{one}": ("s", f"time until the end of the first evaluated cycle with a {goal} {one}") for one in goals},
        **{f"bytes_to_{one}": ("B", f"`link_bytes` of all nodes until the end of the cycle `cycles_to_{one}`") for one in goals},
        **{name: (unit, doc.replace("accuracy", main.name)) for name, (unit, doc) in _AFTER_FAULTS.items()},
        f"honest_{mean}": (main.unit, f"`{mean}` over the nodes that are not Byzantine; {only}"),
        f"honest_{main.name}_{last}": (main.unit, f"`{main.name}_{last}` over the nodes that are not Byzantine; {only}"),
        **_OTHER_FIGURES,
        **HEADLINE_FIGURES,
    }  # fmt: skip
    return {
        name: Column(name, "f8", (), unit, np.nan, doc) for name, (unit, doc) in declared.items()
    }


def figures_in(file: Any) -> dict[str, Column]:
    """The `figures_of` an open merged file."""
    return figures_of(scores_of(file["cycles"]), goals_of(file), prefix_of(file))


FIGURES = figures_of((ACCURACY,), ACCURACY_TARGETS)
"""The figures of merit of classification, in their order.

A file contains only those that apply to the run.
"""

# All tables.

TABLES: dict[str, tuple[Column, ...]] = {
    "cycles": _CYCLES,
    "overlay": _OVERLAY,
    "groups": (*_scales("report", "member"), *GROUP_COLUMNS, MEMBERS, *LONG_LISTS),
    "faults": (*_scales("fault"), *FAULT_COLUMNS),
    "partition": _PARTITION,
    "models": _MODELS,
    "ranks": _RANKS,
    "summary": tuple(FIGURES.values()),
}
"""Every dataset of a merged file by group. `fact_column` declares further facts about ranks.

Figures of merit, facts about ranks, LONG_LISTS, and `models/parameters` with its dimension exist
only if the run has them.
"""


PART_TABLES: dict[str, tuple[Column, ...]] = {
    group: (
        *(replace(one, dims=("member",)) if one is MEMBERS else one for one in columns if one.in_parts),
        *((CLASS_HITS,) if CLASS_ACCURACY in columns else ()),
    )
    for group, columns in TABLES.items()
}  # fmt: skip
"""The columns of a part by group. Up to schema 1.23 each was a dataset, now see packing.py."""

PART_COLUMNS = {
    f"{group}/{one.name}": one for group, columns in PART_TABLES.items() for one in columns
}

GROWING = {path: one for path, one in PART_COLUMNS.items() if one.in_parts in COMMITTED}
"""The growing tables of a part, by path."""

Attributes = Mapping[str, Mapping[str, type | range]]
"""The attributes that a file must have, by group; the root is ''.

A range means a whole number in it, `list` a list of texts, and `set` one without repetitions.
"""

_FLAG, _COUNT, _POSITIVE = range(2), range(2**31), range(1, 2**31)

ATTRIBUTES: Attributes = {
    "": {
        "complete": _FLAG, "audited": _FLAG, "audit_reasons": list, "nodes": _POSITIVE, "ranks": _POSITIVE, "view_size": _COUNT,
        "hub_count": _COUNT,
    },
    "config": {"json": str, "toml": str, "hash": str},
    "provenance": {},
    "summary": {"verdict": str, "reasons": list},
    "groups": {"outcomes": list},
    "ranks": {"states": set},
}  # fmt: skip

PART_ATTRIBUTES: Attributes = {
    "": {
        "rank": _COUNT, "ranks": _POSITIVE, "first_node": range(-1, 2**31), "node_count": _COUNT, "total_nodes": _POSITIVE,
        "view_size": _COUNT, "hub_count": _COUNT, "config_hash": str, "run_id": str, "title": str, "scenario": str, "kinds": set,
        "kinds_carrying_models": set, "scores": set, "score_units": list, "scores_to_maximize": set, "numbers": set,
    },
    "config": {"json": str, "toml": str},
    "provenance": {},
}  # fmt: skip

SINCE = {
    "cycles/carries_model": 2, "cycles/own_accuracy": 3, "cycles/class_accuracy": 3, "cycles/label": 3, "partition/test_counts": 3,
    "cycles/class_hits": 3, **dict.fromkeys((f"cycles/{name}" for name in (*SIMULATED, "time_s")), 6),
    **dict.fromkeys((f"cycles/{name}" for name in ROBUST), 8), "cycles/backdoor_success": 9, "cycles/common_hubs": 11,
    **dict.fromkeys(("cycles/score", "cycles/score_unit", "cycles/higher_is_better", "cycles/scores"), 12),
    **dict.fromkeys((f"cycles/{name}" for name in (*AVERAGED, *STEPS, "consensus_distance", "link_bytes")), 15),
    **dict.fromkeys((f"cycles/{name}" for name in PRIVATE), 16),
    **dict.fromkeys(("cycles/hubs_hash", "cycles/piece", "cycles/disturbed"), 22),
    **dict.fromkeys(("cycles/averaged_own_score", "cycles/mean_model_score", "cycles/number", "cycles/rule_numbers"), 23),
}  # fmt: skip
"""Minor version that introduced each table. Tables that are not listed have always existed."""

SEALED_SINCE = 5
"""Minor version of the first schema with digests."""


def minor_of(version: str) -> int:
    """The minor version of a schema version 'major.minor'. Raises ValueError."""
    return int(version.partition(".")[2])


def column(path: str) -> Column:
    """The declaration of the dataset 'group/name'."""
    group, _, name = path.partition("/")
    return next(one for one in TABLES[group] if one.name == name)


def fixed(text: str, most: int) -> bytes:
    """The text as UTF-8 of at most `most` bytes. It is cut between characters."""
    return text.encode("utf-8", "replace")[:most].decode("utf-8", "ignore").encode("utf-8")


def bounded(texts: Sequence[str]) -> list[str]:
    """At most MOST_REASONS texts of at most REASON_CHARACTERS each.

    If there are more, the last one says how many were left out.
    """
    kept = [str(text)[:REASON_CHARACTERS] for text in texts[:MOST_REASONS]]
    if len(texts) > MOST_REASONS:
        kept[-1] = f"and {len(texts) - MOST_REASONS + 1} more"
    return kept
