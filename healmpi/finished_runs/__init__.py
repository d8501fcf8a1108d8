"""Tools that work on finished runs: export of models, replay, and the check against references."""
