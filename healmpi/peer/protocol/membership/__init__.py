"""Who is in a team: joining, failure detection and leaving."""
