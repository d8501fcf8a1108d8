"""Read results files of healmpi and make figures, tables and reports from them.

    load(paths)                  xarray Dataset: run, cycle, message kind, phase
    frame(paths)                 pandas frame, one row per run and cycle
    runs(paths)                  pandas frame, one row per run
    nodes(path)                  xarray Dataset of one run: cycle, node
    matrix(paths)                pandas frame: final score and loss per algorithm and fault scenario
    sentences(paths)             the sentences of the report
    pictures(paths, question)    the figures of the report that answer a question
    healing(paths)               who was hub when and who took over, as a picture and in words

The package needs only the HDF5 files, not healmpi. Names are imported on first use, because pandas,
xarray and matplotlib take seconds to import.

Modules, from a file to a page:

    source, results              open a results file or the parts of a killed run
    records, series              reduce each run to values per cycle
    groups, scenario             name runs by algorithm, options and faults; group them by task
    metrics, recovery, timing, topology, statistics, seeds          measure runs and groups
    ratios                       the rule by which times are compared
    verdicts                     which algorithms survive which faults
    verdict_rules                the rules of ratios and verdicts in words, for the page
    study/, paired/              who ends best in each setting, and how the subject compares
    contest/                     who reaches a target first in simulated time
    hubs/                        who was hub when: sentences, a picture, an animation
    formatting, tables, figures/ show the numbers
    report, sections, run_list, drawing, page                       make a report; folder.py writes it
    compare, identical_runs, export, published/, bench/             the other commands of cli.py
"""

__version__ = "0.7.0"  # the same as the version of healmpi

_HOMES = {
    "AnalysisError": "errors", "load": "loading", "frame": "loading", "runs": "loading", "nodes": "loading", "read_record": "records",
    "matrix": "notebook", "sentences": "notebook", "pictures": "notebook", "healing": "hubs.summary",
    "open_source": "source", "find_sources": "source", "group_records": "groups", "to_networkx": "topology",
}  # fmt: skip

__all__ = sorted(_HOMES)


def __getattr__(name: str):
    import importlib

    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_HOMES[name]}"), name)
