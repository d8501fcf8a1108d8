"""What a study of several algorithms shows, and what of it goes into a paper.

settings.py    the conditions in which algorithms meet, and the subject of a report
standings.py   who ends best in each setting, and the sentence that says so
matrices.py    tables with a row for each algorithm and a column for each setting
method.py      the paragraph of method
options.py     the options that this paragraph lists

The figure is figures/curves.py. The report, `healmpi.plot` and `healmpi.intervals` all use these.
"""
