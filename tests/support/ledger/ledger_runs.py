"""Random runs with a ledger, what must hold for each, and random damage to a ledger."""

from __future__ import annotations

import random
from pathlib import Path

import h5py
from support.runs import drawn

from healmpi.ledger import blocks
from healmpi.ledger.blocks import Damaged
from healmpi.ledger.folder import LedgerFolder
from healmpi.ledger.verify import Verified, verify
from healmpi.results.folder import PartsFolder

LEDGER = ["ledger.kind=log", "ledger.check_rate=0.3"]

ATTACKS = (
    *("poison", "poison_clients", "poison_hubs", "equivocate", "withhold", "heavy", "split"),
    *("everywhere", "nan", "noise", "sign_flip", "collude+poison"),
)


def job(number: int, attacked: bool) -> list[str]:
    """Return a configuration with hubs and faults, in lockstep or simulated time, without LEDGER."""
    rng = random.Random(f"ledger {number}")
    found = drawn.overrides(number)
    if rng.random() < 0.5:
        named = rng.choice(["heal", "heal+", "federated", "gaia"])
        found = [*drawn.of_algorithm(number, named), "rule.codec=none"]
        found += [f"rule.hub_exchange={rng.choice(['group', 'p2p'])}"]
    robust = ["rule.tolerated=0", f"rule.average={rng.choice(['median', 'multi_krum'])}"]
    found += rng.choice([[], [], robust]) + rng.choice([[], drawn.simulated(rng)])
    if not attacked:
        return found
    behaviour, plan = rng.choice(ATTACKS), next(one for one in found if "faults.plan" in one)
    who = rng.choice([{"hubs": "one"}, {"fraction": 0.3}])
    event = {"kind": "byzantine", "behaviour": behaviour, "cycle": 2, "last_cycle": 7} | who
    events = drawn.toml_list([event])[:-1] + ", " + plan.partition("=[")[2]
    return [*found, f"faults.plan={events}", f"rule.confirm_commits={behaviour == 'split'}".lower()]


def verified(out: Path) -> Verified:
    return verify(LedgerFolder(PartsFolder(out).ledger))


def figures(out: Path) -> dict[str, float]:
    with h5py.File(out) as file:
        return {name: float(value[()]) for name, value in file["summary"].items()}


def byzantine(out: Path) -> set[int]:
    """Return the nodes that have been Byzantine at any time."""
    with h5py.File(out) as file:
        return set(file["faults/node"][:][file["faults/kind"][:] == b"byzantine"].tolist())


def complaints(out: Path) -> list[str]:
    """Return what is wrong with the ledger of a run. Only Byzantine nodes may be proven false."""
    found, attackers, summary = verified(out), byzantine(out), figures(out)
    with h5py.File(out) as file:
        roots = [root.decode() for root in file["ranks/ledger_root"][:] if root]
    wrong = {
        f"it is not whole: {found.damaged} {found.problems}": not found.is_whole,
        f"correct nodes are proven false: {set(found.false) - attackers}": found.false.keys()
        - attackers,
        "a node was dropped without a proof": "drops" in summary and not found.stored,
        "models were rejected": "models_unproven" in summary,
        "the results have another root": roots != [found.root and blocks.text_of(found.root)],
    }
    return [f"the ledger of {out.name}: {text}" for text, holds in wrong.items() if holds]


def is_whole(path: Path) -> bool:
    try:
        return verify(LedgerFolder(path)).is_whole
    except Damaged:
        return False


def unnoticed_damage(out: Path, rng: random.Random, cases: int) -> list[str]:
    """Change random bytes of a ledger, one case at a time. Returns the cases that verify accepts."""
    path, found = PartsFolder(out).ledger, []
    files = [file for file in LedgerFolder.files(path) if file.stat().st_size]
    for _ in range(cases):
        ending = rng.choice(sorted({file.name[:4] + file.suffix for file in files}))
        file = rng.choice([one for one in files if one.name[:4] + one.suffix == ending])
        before = file.read_bytes()
        start, data = rng.randrange(len(before)), bytearray(before)
        end = start + rng.choice([1, 1, 8, 300])
        how = rng.choice(["flip", "remove", "insert", "replace", "truncate"])
        data[start : len(data) if how == "truncate" else end] = {
            "flip": bytes([data[start] ^ 1 << rng.randrange(8)]) + data[start + 1 : end],
            "insert": rng.randbytes(end - start) + data[start:end],
            "replace": rng.choice([rng.randbytes(end - start), b"\xff" * (end - start)]),
        }.get(how, b"")
        file.write_bytes(data)
        if data != before and is_whole(path):
            found.append(f"{how} at byte {start} of {file.name} was not noticed")
        file.write_bytes(before)
    return found
