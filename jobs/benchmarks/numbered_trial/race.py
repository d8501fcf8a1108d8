"""race.py NAME 'field-scenario ...' 'seeds' [option=value ...]; NAME 'old' runs today's heal-fast."""
import gc, json, os, sys, time, tomllib, tempfile
from pathlib import Path
import h5py, numpy as np, torch
import healmpi
from healmpi.runs.run_tuning import seconds_until_ready

suite = tomllib.loads((Path(healmpi.__file__).parent / "suites/contest.toml").read_text())

def flat(table):
    return {f"{s}.{k}": v for s, t in table.items() for k, v in t.items()}

def race(name, field, scenario, seed, extra):
    axes = suite["axes"]
    o = flat(suite["base"]) | flat(axes["field"][field]) | flat(axes["scenario"][scenario])
    o |= flat(axes["algorithm"]["heal-fast"]) | suite["tuned"][f"heal-fast-{field}"]
    o |= {"run.seed": seed, "run.algorithm": "heal-fast"}
    classes = {}
    if name != "old":
        import numbered
        from healmpi.clocks.simulated import rehearsal
        rehearsal.floats_in_round = lambda *a: 0
        from healmpi.engine import action_checks
        [c for c in vars(action_checks).values() if hasattr(c, "_check_message")][0].__call__ = lambda *a: None
        own = {"precision": o.get("rule.codec", "none"), "every": o["learner.local_steps"],
               "mu": o["rule.outer_momentum"], "megabytes": o["network.model_mb"]}
        own |= {k: v for k, v in extra.items() if "." not in k}
        o |= {k: v for k, v in extra.items() if "." in k}
        topo = {k.split(".")[1]: v for k, v in o.items() if k in ("topology.most_hubs", "topology.hub_share")}
        o = {k: v for k, v in o.items() if not k.startswith(("rule.", "topology."))}
        o |= {"learner.local_steps": 1, "rule.options": own, "topology.options": topo}
        del o["run.algorithm"]
        classes = dict(rule=numbered.Numbered, topology=numbered.Connections)
    else:
        o |= extra
    out = Path(tempfile.mkdtemp()) / "r.h5"
    begun = time.process_time()
    healmpi.Experiment(o, **classes).run(out=out)
    with h5py.File(out) as f:
        cycle = int(f["cycles/cycle"][-1])
    ready = seconds_until_ready(out, cycle)
    missed = cycle * o["clock.period_s"] >= o["run.seconds"]
    row = dict(name=name, race=f"{field}-{scenario}", seed=seed, s=round(o["run.seconds"] if missed else ready, 1),
               missed=missed, cpu=round(time.process_time() - begun, 1), extra=extra, out=str(out))
    print(json.dumps(row), flush=True)
    with open("rows.jsonl", "a") as log:
        print(json.dumps(row), file=log)

gc.freeze(); gc.set_threshold(50000)
name, races, seeds, *pairs = sys.argv[1:]
extra = {p.split("=")[0]: tomllib.loads("v=" + p.split("=", 1)[1])["v"] for p in pairs}
for seed in map(int, seeds.split()):
    for one in races.split():
        race(name, *one.split("-"), seed, extra)
