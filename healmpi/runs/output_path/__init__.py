"""What lies at the output path of a run: results, parts, checkpoint, ledger, journal and lock.

    contents    reads what is there
    disks       which ranks see the same folder; copies files between those that do not
    plan        decides what a run does with it: start, resume, merge or refuse
    owner       `OutputPath`, which runs and suites ask; it also locks, clears and finishes the path

The names of the files are in results/folder.py.
"""
