"""A model that the ranks of a torch process group train together, seen as one vector.

orders.py     lets the first rank read and change it, and the others help
ranks.py      what the ranks send each other
spread.py     finds out how the model is spread over them:
replicas.py     each rank has all of it, as with DistributedDataParallel
shards.py       each rank has a part, as after `fully_shard`; it uses
                mirror.py, a module with this rank's parts, and stripes.py, where these belong
rescue.py     gathers these parts when no further step comes
"""
