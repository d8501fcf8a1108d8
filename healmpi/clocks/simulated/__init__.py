"""Simulated time: network links, machines, and hub groups whose members meet at different times."""
