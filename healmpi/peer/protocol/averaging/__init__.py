"""The rounds in which a team averages its models. A member drives one runner (runner.py).

exact.py            the default runner: hubs average slices, and each step counts once
  hub_election.py   which peers become hubs
  sync_schedule.py  when the loop submits its next update
  share.py          the weight of a peer's steps
  fragment.py       the round of one fragment; repair.py finds lost slices
  durations.py      the timeouts of a round
by_rule.py          the runner for any other rule of the benchmark; groups.py has its hub groups
payload_checks.py   which messages from the network a round can handle
"""
