"""What simulated and real time share: each event has its own time, and each node its own phase."""
