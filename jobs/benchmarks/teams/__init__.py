"""The parts of rivals.py: teams of processes that train one model with different libraries."""
