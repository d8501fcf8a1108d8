"""Changes the steps of a model's optimizers. Begin with step_adjuster.py.

step_adjuster.py          changes the rate and the gradients inside a step
optimizer_probe.py        finds out whether a step depends on the gradient's size
warmup.py                 eases in a fresh optimizer
gradient_corrections.py   adds control variates
schedulers.py             keeps the user's schedulers at the global step
"""
