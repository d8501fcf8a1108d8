"""What `healmpi bench` and `healmpi pattern` do with the benchmarks in bench/."""
