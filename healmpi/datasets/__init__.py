"""Reads data, and divides them among the nodes. Nothing here trains.

    source -> named columns -> plan -> Dataset

formats/        what the configuration knows of each source: its name and its options. It imports a
                reader only to load, and tells it what the run wants (reading.py)
csv/, arrow/    supply the columns of tables; arrays/, images/ and texts/ those of other files
tables/         infers the plan for a table, or merges it among owners (ranks.py);
                arrays/planning.py does so for arrays
plan.py         which columns (columns.py) are inputs, label, owner and split; their types; gaps
assembly.py     applies a plan, whatever the source
data.py         the result, `Dataset`; splits/ checks its test part, partition.py divides the rest
"""
