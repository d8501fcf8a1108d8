"""Reads and loads the user's model as one float32 vector. Begin with borrowed.py.

A span is a range of that vector, and a load writes the team's values into it. The carried state is
the rest of the `state_dict` that newcomers and checkpoints get, but that is never averaged.

borrowed.py          reads and loads the vector in place, with all that the folders below offer
trained_weights.py   notices weights that are swapped in or loaded
local_layers.py      reads and loads the layers in `model.local`, for the peer's own folder
own_statistics.py    what BatchNorm would have without the loads

Each folder imports only from those before it:

vector/              the names of tensors, and copies between them and the vector
carried/             the carried state, and the tensors of a checkpoint
optimizers/          finds the optimizers, and applies each load to their copies of the weights
steps/               changes their steps: the rate, the warm-up, and the control variates

Of the control variates, steps/gradient_corrections.py measures and corrects the gradients, when
steps/step_adjuster.py calls it. peer/__init__.py names their other parts.
"""
