"""The part of a rank: what a prepared run writes into it before its cycles and after them."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from healmpi.clocks.load import load_of
from healmpi.clocks.realtime.clock import RealTimeClock
from healmpi.clocks.simulated import rehearsal
from healmpi.clocks.simulated.clock import SimulatedClock
from healmpi.config.catalogue import RULES
from healmpi.config.configuration import Config
from healmpi.config.effects.handicaps import handicaps_of
from healmpi.engine import provenance, spending
from healmpi.engine.cohesion import healed_by
from healmpi.engine.end_of_cycle import RankResult
from healmpi.faults import plan
from healmpi.faults.kinds import ASK, NEW, REUSED, TRAIN
from healmpi.files.stored_options import changed, facts_of, hash_of, text_of
from healmpi.job.ranks import Ranks
from healmpi.learning.learners.learner import Learner
from healmpi.learning.privacy.options import SEED, SYSTEM
from healmpi.node import TICKS_IN_S
from healmpi.results.caveats import HANDICAPS, NEWCOMER_IDS, NEWCOMER_START
from healmpi.results.custom_rule import RULE_MESSAGES
from healmpi.results.folder import PartsFolder
from healmpi.results.healing import HEALED_BY
from healmpi.results.hosting import as_index
from healmpi.results.schema import CORRECTED_IN, MEMORY_FORMAT, PRIVACY_PLAN, SUITE
from healmpi.results.writer import Partition, PartWriter
from healmpi.runs import computation
from healmpi.runs.preparation import Prepared

Facts = Mapping[str, str | int | float]


def created(
    prepared: Prepared, ranks: Ranks, path: Path, run_id: str, history: Facts
) -> PartWriter:
    """Create the part. Raises OSError.

    - history: facts about the cycles that were computed before, for the group `provenance`
    """
    config, texts = prepared.config, _texts(prepared)
    faults = config.faults
    return PartWriter(
        path,
        rank=ranks.rank,
        ranks=ranks.size,
        nodes=list(prepared.nodes),
        total_nodes=config.run.nodes,
        config_json=texts["json"],
        config_toml=texts["toml"],
        config_changed=texts["changed"],
        config_hash=hash_of(texts["json"]),
        title=config.title,
        scenario=plan.scenario(config.fault_events(), faults.churn_ids, faults.newcomer_start),
        kinds=config.chosen.kinds,
        view_size=config.chosen.topology.view_size,
        hub_count=config.hubs_wanted,
        flush_every=_flush_every(prepared, ranks),
        provenance={**_facts(prepared, ranks), **history},
        run_id=run_id,
        partition=partition(prepared),
        scores=prepared.learner.scores if prepared.learner else (),
        numbers=config.chosen.rule.recorded_numbers,
    )


def opened(
    prepared: Prepared, ranks: Ranks, folder: PartsFolder, run_id: str, saved: dict[str, Any] | None
) -> PartWriter:
    """Create the part, or open it as it was when this state was saved. Raises OSError and Damage."""
    path = folder.part(ranks.rank)
    if saved is None:
        return created(prepared, ranks, path, run_id, {})
    every, texts = _flush_every(prepared, ranks), _texts(prepared)
    return PartWriter.reopen(path, prepared.nodes, every, saved["rows"], saved["cycle"], texts)


def finish(
    prepared: Prepared, writer: PartWriter, ending: RankResult, facts: Facts, faults: list[str]
) -> None:
    """Write what is known after the last cycle, and close the part. Raises OSError."""
    own = provenance.of_rank(prepared.config.chosen.learner.threads())
    own["expected_memory_bytes"] = round(prepared.expected_bytes)
    writer.finish(
        model_digests=ending.digests,
        models=ending.models,
        rank_facts={**own, **facts, "tail_s": ending.tail_s},
        audit=ending.complaints + faults,
        audited=ending.audited,
        survivors_finished=ending.all_finished,
    )
    writer.close()


def partition(prepared: Prepared) -> Partition | None:
    """Return which samples the nodes of this rank have."""
    nodes = prepared.nodes
    if prepared.label_counts is None or prepared.learner is None:
        return None
    counts = prepared.label_counts[as_index(nodes)]
    return [prepared.parts[node] for node in nodes], counts, prepared.learner.tested


def _texts(prepared: Prepared) -> dict[str, str]:
    config = prepared.config
    return {
        "json": config.to_json(),
        "toml": config.to_toml(),
        "changed": text_of(changed(config.stored_table())),
    }


def _flush_every(prepared: Prepared, ranks: Ranks) -> int:
    # A rank that dies cannot flush, and the survivors need its rows.
    mortal = ranks.job is not None and ranks.job.tolerates_deaths()
    in_real_time = isinstance(prepared.clock, RealTimeClock)
    return 1 if mortal and in_real_time else prepared.config.results.flush_every


def _facts(prepared: Prepared, ranks: Ranks) -> Facts:
    config = prepared.config
    facts = provenance.collect(
        world="local" if ranks.job is None else ranks.job.WORLD,
        ranks=ranks.size,
        seed=config.run.seed,
        threads=config.chosen.learner.threads(),
        mpi_library="none" if ranks.job is None else ranks.job.mpi_version(),
    )
    if prepared.learner is not None:
        facts["learner"] = prepared.learner.kind
        facts[MEMORY_FORMAT] = prepared.learner.memory_format
    if prepared.learner is not None and prepared.learner.noise:
        facts[PRIVACY_PLAN] = _privacy_plan(prepared, prepared.learner)
    if prepared.learner is not None and config.chosen.choices["rule"].own:
        facts[RULE_MESSAGES] = _rule_messages(prepared, prepared.learner)
    if prepared.clock.links is not None:
        facts["regions"] = prepared.clock.links.placement()
    if isinstance(prepared.clock, SimulatedClock | RealTimeClock):
        facts["period_s"] = prepared.clock.period / TICKS_IN_S
    if prepared.suite:
        facts[SUITE] = prepared.suite
    facts |= facts_of(config.given, config.unused)
    facts[HEALED_BY] = healed_by(config.chosen.topology)
    facts[CORRECTED_IN] = computation.last_correction(prepared)
    versions = {"code": prepared.code, "computation": computation.VERSION}
    return {**facts, **_caveats(config), **prepared.data, **prepared.sources, **versions}


def _caveats(config: Config) -> Facts:
    """See results/caveats.py."""
    chosen = config.chosen
    facts = {}
    if sentences := handicaps_of(config):
        facts[HANDICAPS] = json.dumps(sentences)
    if plan.has_churn(config.faults) and not chosen.topology.spared:
        facts[NEWCOMER_IDS] = NEW if chosen.renews_ids else REUSED
        if config.learns:
            fetches = chosen.fetches_model and config.faults.newcomer_start != TRAIN
            facts[NEWCOMER_START] = ASK if fetches or chosen.churn_asks else TRAIN
    return facts


def _rule_messages(prepared: Prepared, learner: Learner) -> str:
    """See results/custom_rule.py:RULE_MESSAGES."""
    config = prepared.config
    clock = prepared.clock
    rule = config.chosen.rule
    most = fewest = 0
    if isinstance(clock, SimulatedClock) and clock.rehearsed:
        most = clock.rehearsed
    elif clock.links is not None and not issubclass(rule, tuple(RULES.values())):
        load = load_of(config, learner.size, learner.buffers, ())
        most = load.largest
        fewest = 0 if rehearsal.declares_size(config) else load.usual // 2
    expected = {
        "kinds": [kind.name for kind in rule.kinds],
        "model_floats": learner.size,
        "most_floats": most,
        "fewest_floats": fewest,
    }
    return json.dumps(expected)


def _privacy_plan(prepared: Prepared, learner: Learner) -> str:
    """See schema.PRIVACY_PLAN."""
    config = prepared.config
    sizes = enumerate(map(len, prepared.parts))
    each = [spending.of_training(config, learner, node, size) for node, size in sizes]
    plan = {
        "noise": learner.noise,
        "randomness": SYSTEM if learner.noise_seed is None else SEED,
        "rate": max(one.rate for one in each),
        "steps": max(one.steps for one in each),
    }
    return json.dumps(plan)
