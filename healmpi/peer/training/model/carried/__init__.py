"""The carried state: what newcomers and checkpoints get of a `state_dict`, but is never averaged.

buffer_roles.py     which buffers are averaged, and which are carried
carried_state.py    integer buffers, and frozen parameters that change
dynamic_state.py    extra states, and buffers that are resized or not finite
captured_state.py   the copy of both that the background thread reads
adapters.py         the frozen originals that peft keeps, which may differ
serialization.py    such values as bytes, without pickle
saved_tensors.py    a `state_dict` from a checkpoint
pretrained.py       a Hugging Face folder from that
"""
