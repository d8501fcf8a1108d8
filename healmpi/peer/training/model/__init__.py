"""The model and optimizer of the user's own loop, as a Peer sees them. Begin with borrowed.py."""
