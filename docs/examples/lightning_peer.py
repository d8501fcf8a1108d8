"""A callback that makes a Lightning trainer a peer. It takes the arguments of healmpi.Peer."""

import lightning

import healmpi


class PeerCallback(lightning.Callback):
    def __init__(self, **arguments):
        self.arguments, self.peer = arguments, None

    def on_train_start(self, trainer, module):  # after a checkpoint has been loaded
        self.peer, self.steps = healmpi.Peer(module, **self.arguments), trainer.global_step

    def on_train_batch_end(self, trainer, *_):
        if trainer.global_step > self.steps:  # not while gradients accumulate
            self.steps = trainer.global_step
            self.peer.step()

    def on_train_end(self, *_):
        self.peer.close()

    def on_exception(self, trainer, module, error):
        if self.peer is not None:
            self.peer.__exit__(type(error))
