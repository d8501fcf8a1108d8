"""The parts of learning.py: what is learned, by which methods, on which network, and the tables."""
