"""Messages over TCP, with ZeroMQ: the links of healmpi.Peer, and the job of `--hosts` on them."""
