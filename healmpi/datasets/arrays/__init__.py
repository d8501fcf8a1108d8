"""Reads arrays: those of npz and npy files, and those given in Python."""
