"""A model that the ranks of a torch process group train together, seen as one vector.

commands.py        the first rank reads and loads the model, by commands to the others
heartbeats.py      keeps the others from timing out while it waits
process_group.py   collectives on numpy arrays
parallelism.py     finds out whether the model is replicated or sharded
replicas.py        each rank has all of the model, as with DistributedDataParallel
shards.py          each rank has a shard, as after `fully_shard`
local_view.py      a module whose parameters are this rank's shards
shard_layout.py    where a rank's shards lie in the whole vector
store_gather.py    gathers the shards through the group's store, when no further step comes
"""
