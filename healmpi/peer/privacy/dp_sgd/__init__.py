"""DP-SGD (Abadi et al. 2016) for the user's own optimizer and loader. Its modules import Opacus.

optimizer.py     clips per-sample gradients, adds noise, and steps the user's optimizer
data_loader.py   draws batches by Poisson sampling
validator.py     replays the first forward calls, to check that samples do not affect each other
penalties.py     finds the gradients of penalties on the weights, which Opacus does not see
hooks.py         forward hooks that a copy of the model does not inherit

Batches and noise come from numpy's generator, which the operating system seeds with 128 bits. That
of torch keeps 32 bits of its seed on a CPU, and so few can be tried out.
"""
