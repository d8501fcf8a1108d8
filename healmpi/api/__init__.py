"""healmpi from Python (docs/python.md). Users import these names from `healmpi` itself.

experiment  Experiment
suite       Suite
result      Result: what a results file says
plotting    draws results; `labels` names them
inputs      turns dictionaries and live objects into a configuration
call        what surrounds each call: ranks, errors, a temporary folder
world       the ranks of a script, over many calls
hygiene     leaves the process as it was
running     the steps of a run and of a suite, which the command line shares
"""
