"""Verifies a whole ledger from its folder alone, and exports it. Nothing in the folder is trusted."""

import functools
import itertools
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from healmpi.ledger import blocks, proofs
from healmpi.ledger.blocks import Cid, Damaged
from healmpi.ledger.folder import LedgerFolder, Log, read, read_part
from healmpi.ledger.proofs import Proof
from healmpi.ledger.records import ANSWERED, AVERAGED, TRAINED, Record


@dataclass(slots=True)
class Verified:
    """What a ledger shows.

    - root: its CID; None if the run has not ended, so that missing last records go unnoticed
    - records: number of signed records
    - damaged: node -> the first thing that is wrong with its files
    - problems: what is wrong with other files
    - right, unchecked: numbers of averages that are right, or have no rule to recompute them
    - incomplete: number of averages with missing inputs
    - false: node -> its false records, each with the claim that a proof would make
    - stored: the valid proofs that nodes have found during the run
    - averaged, unanswered: hub -> models of clients that it has averaged; those of them after which
      the client has trained again without a receipt
    """

    root: Cid | None = None
    records: int = 0
    damaged: dict[int, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    right: int = 0
    unchecked: int = 0
    incomplete: int = 0
    false: dict[int, list[tuple[str, Record]]] = field(default_factory=lambda: defaultdict(list))
    stored: list[Proof] = field(default_factory=list)
    averaged: Counter[int] = field(default_factory=Counter)
    unanswered: Counter[int] = field(default_factory=Counter)

    @property
    def is_whole(self) -> bool:
        return not (self.damaged or self.problems or self.incomplete)


def verify(folder: LedgerFolder, averages: bool = True) -> Verified:
    """Check all files. averages: whether to recompute the averages, too."""
    found, run = Verified(), folder.run
    last: list[Cid | None] | None = None
    listed: list[Cid] | None = None
    try:
        if (root := folder.stored_root()) is not None:
            found.root, last, listed = root
    except Damaged as error:
        found.problems.append(f"the root is damaged: {error}")
    chains: list[list[Record]] = [[] for _ in range(run.nodes)]
    for node, chain in enumerate(chains):
        try:
            _read_log(folder, folder.log(node), chain, last)
            _check_models(folder.log(node), chain, last is not None)
        except Damaged as error:
            found.damaged[node] = str(error)
    found.records = sum(map(len, chains))
    _check_proofs(folder, listed, found)
    _check_rest(folder, chains, found)
    if averages:
        _check_averages(folder, chains, found)
        _count_answers(chains, found)
    return found


def _read_log(
    folder: LedgerFolder, log: Log, signed: list[Record], last: list[Cid | None] | None
) -> None:
    """Add a node's signed records to `signed`. Raises Damaged unless the log is one whole chain.

    Records after a gap are added too, since a false hub must not hide behind its own damage.
    last: the last record of each node according to the root
    """
    end, wrong, place = len(log.header), [], 0
    if read_part(log.path, 0, end) != log.header:
        wrong.append(f"{log.path.name} does not belong to this run")
    try:
        for record, end in log.records():  # noqa: B007 - the last end is used below
            if record.node != log.node or not folder.run.has_signed(record):
                wrong.append(f"record {place} was not signed by this node in this run")
            else:
                if record.index != place:
                    wrong.append(f"the record at position {place} has the index {record.index}")
                elif record.previous != (signed[-1].cid if signed else None):
                    wrong.append(f"record {place} does not follow the record before it")
                signed.append(record)
            place += 1
    except Damaged as error:
        wrong.append(f"record {place} is damaged: {error}")
    if last is not None and last[log.node] != (signed[-1].cid if signed else None):
        wrong.append(f"the log has {place} records, and does not end where the root says")
    # A run that was killed can leave an incomplete last record.
    if last is not None and read_part(log.path, end, 1):
        wrong.append(f"{log.path.name} has further bytes after its last record")
    if wrong:
        raise Damaged(wrong[0])


def _check_models(log: Log, chain: list[Record], has_ended: bool) -> None:
    """Raise Damaged unless exactly the models of the records are stored, and are intact."""
    named = dict.fromkeys(record.model for record in chain)
    for cid in named:
        log.model(cid)
    # A model is written before its record, so a run that was killed can leave one more.
    if read_part(log.models_path, (len(named) + (not has_ended)) * log.model_bytes, 1):
        raise Damaged(f"{log.models_path.name} has more than the models of its records")


def _check_proofs(folder: LedgerFolder, listed: list[Cid] | None, found: Verified) -> None:
    paths = {*folder.proof_paths(), *map(folder.proof_path, listed or ())}
    for path in sorted(paths):
        try:
            proof = proofs.verified(folder.run, folder.read_proof(path))
            if path != folder.proof_path(proof.cid):
                raise Damaged("it has the name of another proof")
            if listed is not None and proof.cid not in listed:
                raise Damaged("the root does not list it")
            found.stored.append(proof)
        except Damaged as error:
            found.problems.append(f"{path.name} is no proof of this run: {error}")


def _check_rest(folder: LedgerFolder, chains: list[list[Record]], found: Verified) -> None:
    """Look for files of nodes that do not exist, and for receipts that name no answer."""
    logs = map(folder.log, range(folder.run.nodes))
    expected = {path for log in logs for path in (log.path, log.models_path)}
    for path in sorted(set(folder.path.glob("node-*")) - expected):
        found.problems.append(f"{path.name} belongs to no node of this run")
    if found.damaged:
        return  # the answers may be among the lost records
    answers = {one.as_input(1) for chain in chains for one in chain if one.step == ANSWERED}
    for node, chain in enumerate(chains):
        if any(one.step == TRAINED and not answers.issuperset(one.inputs) for one in chain):
            found.damaged[node] = "it has a receipt for an answer that no hub has signed"


def _check_averages(folder: LedgerFolder, chains: list[list[Record]], found: Verified) -> None:
    run, known = folder.run, {record.cid: record for chain in chains for record in chain}
    # The hubs of a cycle have the same inputs, so they are checked one after another.
    model = functools.lru_cache(maxsize=16)(lambda node, cid: folder.log(node).model(cid))
    first: dict[tuple[object, ...], Record] = {}
    for record in sorted(
        known.values(), key=lambda one: (one.cycle, one.step, one.node, one.index)
    ):
        keys = (record.node, record.index), (record.node, record.cycle, record.step)
        earlier = [first.setdefault(key, record) for key in keys]
        if any(proofs.contradict(other, record) for other in earlier):
            found.false[record.node].append((proofs.EQUIVOCATION, record))
        if record.step == TRAINED:
            continue
        try:
            if any(one.record not in known for one in record.inputs):
                raise Damaged("an input is missing")
            proof = proofs.check(run, record, [known[one.record] for one in record.inputs], model)
        except Damaged:
            found.incomplete += 1
            continue
        if proof is not None:
            found.false[record.node].append((proof.claim, record))
        elif record.step in run.averages:
            found.right += 1
        else:
            found.unchecked += 1
    # A stored proof holds even if its records have been removed from the logs.
    for proof in found.stored:
        if proof.record.node not in found.false:
            found.false[proof.record.node].append((proof.claim, proof.record))


def _count_answers(chains: list[list[Record]], found: Verified) -> None:
    """Compare the inputs of the hubs with the receipts in their clients' next records."""
    following: dict[Cid, Record] = {}
    for chain in chains:
        trained = [record for record in chain if record.step == TRAINED]
        following |= {
            one.cid: after
            for one, after in itertools.pairwise(trained)
            if one.incarnation == after.incarnation and one.cycle < after.cycle
        }
    for hub, chain in enumerate(chains):
        used = {one.record for record in chain if record.step == AVERAGED for one in record.inputs}
        for after in (following[cid] for cid in used & following.keys()):
            if after.node != hub:
                found.averaged[hub] += 1
                found.unanswered[hub] += all(one.node != hub for one in after.inputs)


def exported(folder: LedgerFolder) -> tuple[Cid, Iterator[bytes]]:
    """The root of a whole ledger, and the pieces of a CAR file with all its blocks.

    Raises Damaged.
    """
    root = read(folder.root_path) if folder.stored_root() else folder.current_root()

    def content() -> Iterator[tuple[Cid, bytes | memoryview]]:
        yield blocks.cid_of(root), root
        yield folder.run.cid, folder.run.data
        written: set[Cid] = set()
        for log in map(folder.log, range(folder.run.nodes)):
            for record, _ in log.records():
                yield record.cid, record.data
                if record.model not in written:
                    written.add(record.model)
                    yield from blocks.tree(log.model(record.model))
        for path in folder.proof_paths():
            yield from proofs.content_of(folder.read_proof(path)).items()

    return blocks.cid_of(root), blocks.car(blocks.cid_of(root), content())
