"""Infers the plan for a table of any format. loading.py is the way in.

sources.py, joined.py    the files as one Table (table.py), each read with its habits (habits.py)
further_formats.py       owners with another format than a folder's first
layout_finder.py         the role of each column, from the first lines (layout.py)
samples.py               all cells as named columns (cells.py, text_columns.py)
planning.py              the plan (assignment.py, selection.py, targets.py, feature_types.py)
agreement.py             what takes the place of guesses under `data.local`
decisions.py             one refusal for all that the user must decide
"""
