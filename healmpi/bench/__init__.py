"""The benchmarks of `healmpi bench`. Most results come with a lower bound."""
