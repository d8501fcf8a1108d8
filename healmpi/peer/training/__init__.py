"""The part of a peer that runs in the thread of the user's training loop.

loop.py            submits the model's changes to the background thread, and loads averages
loop_fragment.py   its record of one fragment, with the states of that
wait_budget.py     how long its steps may wait for their averages by default
damping.py         loads only a part of a late average where its steps oscillate
watching_loop.py   the same for a peer that may only download
update_guard.py    what the loop of a private peer needs of privacy/
team_step.py       fits the steps of the loop's optimizers to the team
last_steps.py      submits and saves the last steps after an exception or a signal
team_statistics.py keeps BatchNorm's statistics those of the whole team when peers have stopped
initial_state.py   describes the model to the protocol, and fits a checkpoint to it
accumulation.py    makes one step of accelerate's micro-batches
counted_loops.py   the loops that end at a global step
samples.py         checks the number of samples that a step reports
sampler.py         gives each process its part of a data set that all peers have
reseeding.py       gives a peer its own order of samples and its own noise
division.py        divides a loader among peers that still have the same batches
marks.py           recognizes those peers
fingerprint.py     sums up the first steps, which shows the same batches where no loader is known
model/             reads and loads the user's model as one float32 vector
"""
