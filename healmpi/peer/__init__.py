"""A node of the benchmark around the user's own training loop (api/peer.py). Any peer may die.

the user's thread    session.py   joins and leaves; samples.py checks what a step reports
                     resume.py       the state with which it begins; origin.py guesses if it is trained
                     initial_state.py        describes the model to the second thread
                     shutdown.py     delays SIGTERM and the other signals of signals.py
                     last_steps.py   hands over and saves, however the loop ends
                     site.py         makes the ranks of a process group one member
                     lightning.py    the callback for Lightning; transformers.py has the Trainer's
                     loop.py         hands over the model's changes, and puts averages into it
                     guard.py        with privacy: lets out only values that have their noise
                     budget.py       counts what that costs
between the two      shared_state.py         what they leave for each other
a second thread      member.py       stays in touch with a team, and passes messages on
                     admission.py    which team that is: the furthest of its training (training_history.py)
                     progress_tracker.py     counts its steps into the progress table of all members (progress_table.py)
                     runner.py       averages by the wall clock, in one of two ways:
                     exact.py          with hubs, so that each step counts once; it uses
                                       share.py, sync_schedule.py, durations.py and hub_election.py
                     fragment.py         the round of one fragment (layout.py), with repair.py
                     by_rule.py        as any other rule says; groups.py has its hub groups
                     download.py     how a newcomer gets the model
                     checkpoint_schedule.py       when it saves; replica_versions.py asks whether others have its last steps
                     final_agreement.py       when a peer that has finished may leave
                     proposals.py    which of the values that are not averaged (records.py) all end with
                     peer_table.py    the other peers: addresses, connections, who lives
                     arrivals.py   logs who comes and goes; alerts.py warns of what goes wrong
                     messages.py     the format of what peers send; serializer.py applies it
                     payload_checks.py     which messages a node can handle
                     tcp.py         carries the bytes; mpi.py does so with MPI
a third, for a log   event_log.py        writes what has happened
one for checkpoints  writer.py       saves in a folder (folder.py, lock.py)
                     file_format.py     the format of one file; schema.py describes the model
`healmpi hub`        serve.py      first hub_bootstrap.py, then dedicated_hub.py: a member without a loop
                     hub_limits.py     whether a model fits into its memory
`healmpi status`     status.py       asks for the progress table, and shows it

Three packages work in the user's thread, and need torch:

model/               the user's model as one vector, which loop.py reads and loads; see borrowed.py
sites/               the same for a model that several ranks train together, for site.py
private_loop/        the optimizer and the loader of DP-SGD, for guard.py
"""
