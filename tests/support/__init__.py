"""What the tests share, in folders like those of healmpi/: `from support.runs.simulate import ...`.

checkout.py    the folders of this checkout
launch.py      starts and watches processes
mutants.py     judges the tests by small faults
choosing/      chooses tests by their cost

algorithms/    single nodes, and serial trainings to compare with
analysis/      small and damaged results files, and a browser
bench/         `healmpi bench` over a faulty MPI, or without a GPU
clocks/        random runs in real time, and ranks that train for others
datasets/      data files of all formats, and a mock hub
docs/          runs the commands of the documents
engine/        checkpoints of runs, and the end of a cycle
jobs/          a local Slurm, and the scripts of jobs/benchmarks
learning/      tiny models and learners, and a stand-in for a GPU
ledger/        runs with a ledger, and a local chain
overlay/       Elevator without a host, measures of graphs, and random runs that must heal
peer/          teams of healmpi.Peer; its folders are like those of healmpi/peer
plugins/       code that is run as in a notebook
results/       compares, hashes and damages results
runs/          draws configurations and runs them
transport/     programs that send over MPI and TCP

extensions/    files of custom code, which configurations name by path
checkpoints/, member_keys/, peer_logs/, team_checkpoints/    files that earlier versions have stored

The other modules here are two tests.

A script that imports `support` first appends tests/ to `sys.path`. Give the folders that are named
like the source no `__init__.py`: a script in this folder would take datasets/ for the installed package.
"""
