"""The streamed round, in which a team averages a model fragment by fragment (docs/teams.md).

It has no I/O and no clock: a `RoundNode` takes steps, messages and the time, and returns events.

node.py          one member, which joins the parts below; events.py has what it returns
messages.py      what members send each other; encoding.py turns that into bytes
views.py         a view: the members, their shares, the hubs and the pace
  leadership.py  who leads, and when there is a new view
  planning.py    how the leader chooses hubs, precision and window
  placement.py   which hub gets which fragment
  reachability.py  which members cannot reach each other
heads.py         the name and history of a fragment's state, and the weights of a merge
fragment.py      the values of a head, and all arithmetic on them
  packing.py     keeps small tensors precise beside quantized ones
client.py        sends a member's changes to the hubs, and follows their heads
  outbox.py      those changes, until the member's own head contains them
  absence.py     keeps them during an outage
  outliers.py    which of them are left out, because the loop has diverged
  link_meter.py  how fast they return
newcomer.py      pulls the heads from the hubs, before its peer is a member
hub.py           gathers the changes of one fragment, and makes its next head
  scaling.py     boosts that move to the pace of the fastest trainer
  feed.py        brings the heads to the members, also to those that lag
control_variates.py   corrects the gradients of trainers that have their own data
"""
