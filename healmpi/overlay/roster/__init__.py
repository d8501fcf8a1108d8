"""The overlay of `heal-fast`: nodes elect a leader, which names the fastest nodes as hubs.

node        the election, and how a node notices that its leader has died
follower    a node that accepts no connections
leader      whom the leader knows, and when it publishes a new roster
choice      which nodes become hubs, and for how much of the model
repair      how few slices change while hubs keep dying
topology    the options
"""
