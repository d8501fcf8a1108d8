"""Simulated time: models of the network and of machines decide how long things take."""
