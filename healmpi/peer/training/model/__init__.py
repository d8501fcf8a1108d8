"""Reads and loads the user's model as one float32 vector. Begin with borrowed.py.

A span is a range of that vector, and a load writes the team's values into it. The carried state is
the rest of the `state_dict` that newcomers and checkpoints get, but that is never averaged.

the vector         borrowed.py             reads and loads it in place
                   plain_names.py          tensor names without the prefixes of wrappers
                   buffer_roles.py         which buffers are averaged
                   array_views.py          the fast path for float32 on the CPU
                   blocks.py, staging.py   copies of bounded size, through pinned memory
                   local_shards.py         the local shard of a DTensor
                   trained_weights.py      notices weights that are swapped in or loaded
                   own_statistics.py       what BatchNorm would have without the loads
carried state      carried_state.py        integer buffers, and frozen parameters that change
                   dynamic_state.py        extra states, and buffers that are resized or not finite
                   captured_state.py       the copy of both that the background thread reads
                   adapters.py             the frozen originals that peft keeps, which may differ
                   serialization.py        such values as bytes, without pickle
                   saved_tensors.py        a `state_dict` from a checkpoint
                   pretrained.py           a Hugging Face folder from that
optimizers         weight_copies.py        applies each load to copies of the weights too
                   optimizers.py           those that the user names, with all that they wrap
                   master_weights.py       finds the master weights of mixed precision
                   optimizer_state.py      finds weights in an optimizer's state
                   pending_change.py       keeps loads until the copies are found
                   overwrite_detector.py   notices a loop that undoes loads all the same
their steps        step_adjuster.py        changes the rate and the gradients inside a step
                   optimizer_probe.py      finds out whether a step depends on the gradient's size
                   warmup.py               eases in a fresh optimizer
                   gradient_corrections.py adds control variates
                   step_hook.py            the hook on `Optimizer.step`
                   schedulers.py           keeps the user's schedulers at the global step
"""
