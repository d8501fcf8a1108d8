"""Reads data, and divides them among the nodes. Nothing here trains.

formats/        what the configuration knows of each source: its name and its options. It imports a
                reader only to load, and tells it what the run wants (reading.py)
arrow/          splits each format of tables into an Arrow table; tables/ types its columns
arrays/, images/, texts/, leaf.py    read the other formats
assembly.py     makes a Dataset (data.py) of what any reader has found
splits/         checks its test part; partition.py divides the rest
"""
