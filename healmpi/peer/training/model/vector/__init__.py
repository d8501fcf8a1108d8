"""The names of a model's tensors, and copies between them and its vector.

plain_names.py    tensor names without the prefixes of wrappers
tensor_kinds.py   which tensors are plain memory
array_views.py    the fast path for float32 on the CPU
blocks.py         copies of bounded size; staging.py makes them through pinned memory
local_shards.py   the local shard of a DTensor
"""
