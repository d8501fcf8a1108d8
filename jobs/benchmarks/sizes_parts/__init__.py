"""The parts of sizes.py: what a large model costs a Peer, and what that is compared with."""
