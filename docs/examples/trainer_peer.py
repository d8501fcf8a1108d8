"""A callback that makes a Hugging Face Trainer a peer. It takes the arguments of healmpi.Peer."""

import transformers

import healmpi


class PeerCallback(transformers.TrainerCallback):
    def __init__(self, **arguments):
        self.arguments, self.peer = arguments, None

    def on_train_begin(self, *_, model, **__):  # after a checkpoint has been loaded
        self.peer = healmpi.Peer(model, **self.arguments)

    def on_step_end(self, *_, **__):
        self.peer.step()

    def on_train_end(self, *_, **__):
        self.peer.close()
