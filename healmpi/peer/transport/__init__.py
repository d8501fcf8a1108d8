"""Carries the messages of peers, over TCP or MPI."""
