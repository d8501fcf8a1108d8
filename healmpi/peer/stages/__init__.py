"""The trainings of a script, counted as *stages* (docs/restarts.md).

Each stage has its own team and folder. It begins from the weights that it is given, and its end is
stored with its last model. Whoever comes to an ended stage takes that *result*, and does not train.

course.py       one training on all ranks: a stage, and further ones if it trains further tensors
stage.py        one stage in one process: a Session with its team, or else its result
ended.py        what stands in for the Session of an ended stage
interlude.py    serves results between two stages
numbering.py    which stage comes next
call_sites.py   notices that a restarted script leaves some out
store.py        the folders of stages, and the results in them
end.py          the record of a stage's end
tensors.py      notices that a script trains further tensors
generators.py   saves and sets the script's random numbers

protocol/membership/other_stages.py brings a result to a member that is behind.
"""
