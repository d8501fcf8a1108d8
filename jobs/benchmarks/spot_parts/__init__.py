"""The parts of spot.py: machines that come and go as in a trace, and how they train together."""
