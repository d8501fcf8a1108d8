"""Differential privacy for the user's training loop."""
