"""The parts of peer_contest.py."""
