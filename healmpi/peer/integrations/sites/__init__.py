"""A model that the ranks of a torch process group train together, seen as one vector.

commands.py     lets the first rank read and change it, and the others help
process_group.py      what the ranks send each other
parallelism.py     finds out how the model is spread over them:
replicas.py     each rank has all of it, as with DistributedDataParallel
shards.py       each rank has a part, as after `fully_shard`; it uses
                local_view.py, a module with this rank's parts, and shard_layout.py, where these belong
store_gather.py     gathers these parts when no further step comes
"""
