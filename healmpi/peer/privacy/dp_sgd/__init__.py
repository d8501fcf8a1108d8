"""DP-SGD (Abadi et al. 2016) for the user's own optimizer and loader. Its modules import Opacus.

Batches and noise come from numpy's generator, which the operating system seeds with 128 bits. That
of torch keeps 32 bits of its seed on a CPU, and so few can be tried out.
"""
