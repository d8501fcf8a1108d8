"""Differential privacy (docs/privacy.md).

Only a training reads a node's samples, so noise is added there, and whatever rules do with its
result keeps the guarantee.

Who receives a single node's model, with its noise:

    heal, heal+, heal-diloco    its hubs
    heal-fast                   each hub a slice of every layer; a node that reports a fast link
                                becomes a hub. Answers tell all whose changes a model contains
    allreduce                   each node a slice
    sparta                      all nodes a few values in each round
    algorithms with a server    the server, and each standby that takes over
    fedasync, fedbuff           also all nodes, from the difference of successive global models
    random partners (gossip)    in time, all nodes
    a graph (ring, sgp)         its neighbours

Hubs also get each other's averages. A node that restarts or joins may ask any other for its model.
A rank sees all that its nodes see.
"""
