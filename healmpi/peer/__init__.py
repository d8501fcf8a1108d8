"""Fault-tolerant averaging around the user's own training loop: the library `healmpi.Peer`.

The processes that train one model are a *team*. Its *members* are peers, which have a loop, and
dedicated hubs, which have none. Any of them may die. Begin with peer.py.

peer.py            the class that users call
arguments.py       what they give it
session.py         one Peer in one team: it connects the parts below
member_thread.py   the background thread, which drives the protocol with real clocks
idle_cores.py      how many cores may help it
shared_state.py    what that thread and the training loop leave for each other
board.py           the part of it about other peers: their data, their steps, and who writes
summary.py         the lines at the end of a training
declared_options.py  each option of a Peer: its values, its default and its meaning
options.py         checks them and makes a plan; algorithms.py says which algorithms it can run
step_options.py    what follows from the options of scaled moves and control variates
failure_times.py   when a member counts as dead
shutdown.py        delays SIGTERM and other signals until the last steps are saved
event_log.py       writes the HDF5 log
status.py          `Peer.status` and `healmpi status`
serve.py           `healmpi hub`; hub_limits.py says which teams it can serve
hub_folders.py     its checkpoints and results of all stages

stages/            counts the trainings of a script, and keeps the result of each
protocol/          messages, membership and averaging, without threads, clocks, sockets or torch
round/             the default way to average, which protocol/ drives
transport/         TCP with authentication, and MPI
keys/              a key for each member: roles, handshake and revocation
checkpoint/        saves a team's state, and resumes from it
training/          reads and loads the user's model, in the user's thread
privacy/           clipping, noise and their budget
integrations/      DDP, FSDP, Lightning and the Hugging Face Trainer
launch/            `healmpi launch`, which runs a script as a peer
simulation/        a whole team in one thread, on a simulated network
demo/              `healmpi demo`, which uses Peer as a user's loop would

Control variates, which help peers with their own data, have a part in several of these folders:

protocol/averaging/own_data.py                 finds out whether a peer's data differ
protocol/averaging/guidance.py                 decides whether to use them, and passes them on
round/control_variates.py                      a hub asks for gradients, and computes corrections
training/team_step.py                          takes requests and corrections to the optimizers
training/model/steps/step_adjuster.py          calls the next file inside each step
training/model/steps/gradient_corrections.py   measures the gradients, and corrects them
"""
