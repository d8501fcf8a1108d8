"""The parts of recipes.py: the training scripts, a team that runs one, and the table."""
