"""Saves the state of a team, and resumes from it."""
