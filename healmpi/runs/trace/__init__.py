"""`healmpi run --trace`: a timeline of all ranks, in the Chrome trace format.

request.py      the options, and the checks before the run
session.py      takes all ranks through the following steps
alignment.py    compares the clocks of the ranks
taps.py         wraps the methods whose calls are recorded; a run without a trace has no wrappers
timeline.py     keeps the records of one rank, and writes them to its piece
chrome.py       joins the pieces into the file
"""
