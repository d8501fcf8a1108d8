"""The part of a peer that runs in the user's training loop."""
