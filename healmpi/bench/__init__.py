"""The benchmarks of `healmpi bench`. Most results come with a lower bound.

bench_run.py runs them. The files pattern_*.py are the steps of `healmpi pattern`.
"""
