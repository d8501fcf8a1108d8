"""Turns the Arrow tables of any format into a Dataset. loading.py is the way in.

sources.py                     the files, and the table of each
cells.py, summary.py           each column of a file, typed from all its values
columns.py, table.py           the files as one table; the summaries of all files are added up
roles.py, leaks.py             label, texts, owner and split; columns that give the label away
rows.py                        the rows that are used
targets.py, features.py        the numbers of a Dataset; whole_samples.py for images and tokens
questions.py                   one refusal for all that the user must decide

Decisions follow from the summaries, which have no cell. So pooled files and `data.local` take one
way. Texts reach other ranks only once they are known to be categories or classes.
"""
