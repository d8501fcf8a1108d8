"""The overlay of `heal-fast`: nodes elect a leader, which names the fastest nodes as hubs.

node        the election, and how a node notices that its leader has died
follower    a node that accepts no connections
leader      whom the leader knows, and when it publishes a new roster
choice      which nodes become hubs, and for how much of the model
repair      how few slices change while hubs keep dying
topology    the options

Limits:

- Nodes elect their leader in cycle 1, so `run.warmup_cycles` does not prepare them.
- Views of one or two ids can leave groups that never meet. A lone node that lacks the global model
  does not train.
- Nothing is verified. A node that invents an old claim becomes the leader, and one that reports a
  fast link gets nearly the whole model. `topology.by_capacity = false` prevents only the latter.
"""
