"""The parts of drawn_teams.py: its tasks, how a team is drawn and trained, and its report."""
