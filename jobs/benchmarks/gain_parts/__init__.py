"""The parts of gain.py: its comparisons, the settings of the rivals, and its picture."""
