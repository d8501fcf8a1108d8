"""Saves the state of a team, and resumes from it.

resume.py        chooses the state with which a peer begins
writer.py        saves asynchronously, at an interval
folder.py        the numbered checkpoints of one member, of which the last two are kept
local_file.py    a peer's layers in `model.local`, which are kept beside them
revocations.py   the revoked members, likewise
lock.py          keeps two members from saving in the same folder
file_format.py   reads and writes one checkpoint
migrations.py    gives those of earlier releases today's form
"""
