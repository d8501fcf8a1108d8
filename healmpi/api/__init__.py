"""healmpi from Python (docs/python.md). Users import these names from `healmpi` itself.

experiment  Experiment
suite       Suite
result      Result: what a results file says
comparison  hands results to the figure and the matrix of a report; `figure` is what `plot` returns
inputs      turns live objects into a configuration
call        what surrounds each call: ranks, errors, a temporary folder
world       the ranks of a script, over many calls
hygiene     leaves the process as it was
running     the steps of a run and of a suite, which the command line shares
"""
