"""The rounds in which a team averages its models. A member drives one runner (runner.py).

streamed.py         the default runner, for peer/round: each step counts once
  runner_fragment.py  its record of one fragment, with the states of that
  sync_schedule.py  which fragments the loop submits next
  share.py          the weight of a peer's steps
  step_tuning.py    tells the loop how to adjust its optimizers; own_data.py finds unequal data
  batches.py        which messages share an envelope
  hub_election.py   Elevator, for the algorithms in which it chooses the hubs
by_rule.py          the runner for any other rule of the benchmark; groups.py has its hub groups
"""
