"""Finds a model's optimizers, and their copies of its weights. Begin with weight_copies.py.

weight_copies.py        applies each load to copies of the weights too
optimizers.py           those that the user names, with all that they wrap
step_hook.py            the hook on `Optimizer.step`
master_weights.py       finds the master weights of mixed precision
optimizer_state.py      finds weights in an optimizer's state
pending_change.py       keeps loads until the copies are found
overwrite_detector.py   notices a loop that undoes loads all the same
"""
