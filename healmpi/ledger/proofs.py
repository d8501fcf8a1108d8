"""Proofs that a node has signed something false: how they are found, and how they are verified.

A proof is a CAR file. It can be verified with the description of the run and nothing else. Its root
is the map {claim, records, leaf}. The claims are:

    false average    one record, and one leaf of its output and of each input, with their Merkle
                     paths. If the averaging rule compares whole models, it has all leaves.
    false inputs     one record, and the records of its inputs: the protocol does not allow them
    equivocation     two records of a node that exclude each other

A record that follows the protocol has no proof against it, whatever other nodes sign.

For mean, median and trimmed_mean, a proof takes 17 to 22 kB for each model in it. With other
averages, or with `rule.before`, it needs the whole models, and can be checked only with the same type
of processor and version of numpy.

No proof covers the choice of inputs: any model is a correct average of itself, so a hub may use only
that of an accomplice, or its own if it trains. Outside lockstep, a hub can also use its own model of an
earlier cycle, and sign different cycles for different clients.
"""

import io
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.records import same
from healmpi.ledger import blocks
from healmpi.ledger.blocks import LEAF_FLOATS, Cid, Damaged, is_cid, is_count, list_of, or_none
from healmpi.ledger.records import ANSWERED, AVERAGED, INPUT_STEP, TRAINED, Record, Run

CLAIMS = FALSE_AVERAGE, FALSE_INPUTS, EQUIVOCATION = "false average", "false inputs", "equivocation"

_PROOF = {
    "claim": lambda value: type(value) is str and value in CLAIMS,
    "records": list_of(is_cid),
    "leaf": or_none(is_count),
}


class Proof(NamedTuple):
    """A valid proof.

    - cid, data: its root and its CAR file
    - record: the false record; for equivocation the later one
    """

    cid: Cid
    data: bytes
    claim: str
    record: Record


# What is false.


def contradict(one: Record, other: Record) -> bool:
    """Whether no correct node signs both records.

    A log has one record at each position, and a hub has one average and one answer in a cycle.
    """
    if one.node != other.node or one.signed == other.signed:
        return False
    rounds = {(record.cycle, record.step) for record in (one, other)}
    in_one_round = len(rounds) == 1 and one.step != TRAINED
    return one.index == other.index or (in_one_round and one.model != other.model)


def has_false_inputs(run: Run, record: Record, sources: Sequence[Record]) -> bool:
    """Whether an average names inputs or weights that the protocol does not allow.

    sources: the records that its inputs name
    """
    nodes = [one.node for one in record.inputs]
    if not nodes or nodes != sorted(set(nodes)):
        return True
    if record.step == AVERAGED and (
        (_has_own_model_of_round(record, sources) and not run.hubs_train)
        or record.weight != min(sum(one.weight for one in record.inputs), run.largest_weight)
    ):
        return True
    for one, source in zip(record.inputs, sources, strict=True):
        weights = {source.weight}
        if record.step == ANSWERED:
            # Hubs limit each other's weights, and a hub that is alone uses none.
            weights |= {min(source.weight, run.largest_weight), *((1,) if len(nodes) == 1 else ())}
        if not (
            (source.node, source.model, source.step)
            == (one.node, one.model, INPUT_STEP[record.step])
            and one.weight in weights - {0}
            and (source.cycle == record.cycle or not run.lockstep)
            and run.has_signed(source)
        ):
            return True
    return False


def _has_own_model_of_round(record: Record, sources: Sequence[Record]) -> bool:
    """One of an earlier round is allowed: a client that becomes a hub may have sent it to itself."""
    return any(one.node == record.node and one.cycle >= record.cycle for one in sources)


def _recomputed(run: Run, record: Record, vectors: Sequence[np.ndarray]) -> np.ndarray:
    """The average of whole inputs, or of one leaf of each.

    A record lists only the inputs that were used, so none is rejected here.
    """
    with np.errstate(all="ignore"):
        return run.averages[record.step].average(vectors, [one.weight for one in record.inputs])


# Finding a proof.


def check(
    run: Run, record: Record, sources: Sequence[Record], model: Callable[[int, Cid], np.ndarray]
) -> Proof | None:
    """Recompute the average of a hub's record. Returns a proof if it is false.

    - sources: the records that its inputs name
    - model: returns the model of a node that has this CID, or raises Damaged
    """
    if has_false_inputs(run, record, sources):
        return _proof(FALSE_INPUTS, [record], None, [(one.cid, one.data) for one in sources])
    if record.step not in run.averages:
        return None
    inputs = [model(one.node, one.model) for one in record.inputs]
    output, expected = model(record.node, record.model), _recomputed(run, record, inputs)
    if same(expected, output):
        return None
    leaf = None
    if run.averages[record.step].elementwise:
        differs = (expected != output) & ~(np.isnan(expected) & np.isnan(output))
        leaf = int(np.argmax(differs)) // LEAF_FLOATS
    known = {cid: data for vector in (output, *inputs) for cid, data in blocks.tree(vector)}
    needed: dict[Cid, bytes] = {}
    _vectors(run, record, leaf, lambda cid: needed.setdefault(cid, bytes(known[cid])))
    return _proof(FALSE_AVERAGE, [record], leaf, needed.items())


def of_equivocation(earlier: Record, later: Record) -> Proof:
    return _proof(EQUIVOCATION, [earlier, later], None, ())


def _proof(
    claim: str, records: Sequence[Record], leaf: int | None, further: Iterable[tuple[Cid, bytes]]
) -> Proof:
    root = blocks.encode({"claim": claim, "records": [one.cid for one in records], "leaf": leaf})
    cid = blocks.cid_of(root)
    content = [(cid, root), *((one.cid, one.data) for one in records), *further]
    return Proof(cid, b"".join(blocks.car(cid, content)), claim, records[-1])


def _vectors(
    run: Run, record: Record, leaf: int | None, block: Callable[[Cid], bytes]
) -> list[np.ndarray]:
    """The output of a record and its inputs: one leaf of each, or all if `leaf` is None."""
    leaves = range(blocks.leaf_count(run.floats)) if leaf is None else (leaf,)
    return [
        np.concatenate([blocks.leaf_of(block, model, run.floats, one) for one in leaves])
        for model in (record.model, *(one.model for one in record.inputs))
    ]


# Verifying a proof.


def content_of(data: bytes) -> dict[Cid, bytes]:
    """The blocks of a proof, its root first. Raises Damaged."""
    file = io.BytesIO(data)
    header = file.read(len(blocks.car_header(blocks.cid_of(b""))))
    found = list(blocks.sections(file))
    if not found or header != blocks.car_header(found[0][0]):
        raise Damaged("it is not a CAR file that begins with its root")
    if found[-1][2] != len(data):
        raise Damaged("its last block is incomplete")
    return {cid: block for cid, block, _ in found}


def verified(run: Run, data: bytes) -> Proof:
    """Verify the CAR file of a proof. Raises Damaged if it proves nothing."""
    content = content_of(data)
    cid = next(iter(content))
    root = blocks.decode(content[cid], _PROOF, "a proof")
    claim, count = root["claim"], 2 if root["claim"] == EQUIVOCATION else 1
    if len(root["records"]) != count:
        raise Damaged("it has the wrong number of records")
    records = [Record.read(_block(content, one)) for one in root["records"]]
    if not all(map(run.has_signed, records)):
        raise Damaged("it has a record that its node has not signed in this run")
    if not _holds(run, claim, records, root["leaf"], content):
        raise Damaged(f"it does not show its claim, {claim}")
    return Proof(cid, data, claim, records[-1])


def _holds(
    run: Run, claim: str, records: Sequence[Record], leaf: int | None, content: Mapping[Cid, bytes]
) -> bool:
    if claim == EQUIVOCATION:
        return contradict(*records)
    (record,) = records
    if record.step == TRAINED:
        return False
    if claim == FALSE_INPUTS:
        sources = [Record.read(_block(content, one.record)) for one in record.inputs]
        return has_false_inputs(run, record, sources)
    average = run.averages.get(record.step)
    if average is None or not record.inputs:
        return False
    if leaf is not None and not (average.elementwise and leaf < blocks.leaf_count(run.floats)):
        return False
    output, *inputs = _vectors(run, record, leaf, lambda cid: _block(content, cid))
    return not same(_recomputed(run, record, inputs), output)


def _block(content: Mapping[Cid, bytes], cid: Cid) -> bytes:
    if cid not in content:
        raise Damaged("it lacks a block that it needs")
    return content[cid]
