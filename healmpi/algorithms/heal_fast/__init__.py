"""The rule of `heal-fast`: each hub adds up one slice of all changes, while the nodes train on.

Each change that a node hands over enters the global model once, times the node's share, whenever it
arrives. The shares of the nodes that train add up to 1.

rule        when a node of a run trains and sends
exchange    one node's rounds with its hubs
client      a node's copy of the global model
outbox      the changes that the global model does not contain yet
hub         the next version of a slice
momentum    the outer step, spread over the parts of a pass
slice_codec how differences are rounded and packed
moves       with a codec, how clients follow a hub's slice
notes       the messages
marks       how a receipt says which changes a version contains
piecewise   what is known about each stretch of a model
probes      how a node measures its link

In the first three cycles of a run, shares refer to all nodes, and later to those that the leader
knows.

Limits:

- A receipt names all nodes. With many nodes and a small model it can be larger than its slice.
- Without a codec, each change that a node keeps for new hubs (outbox.KEPT_COUNTED) takes the memory
  of a model. A hub that is even further behind counts as the other side of a partition.
- A node that has missed versions takes over a slice with only an estimate of the outer momentum.
- The uplink is measured once, so a hub whose link was overrated stays a hub.
- Attacks on models alter the slices of a node's change, and robust averages work slice by slice.
"""
