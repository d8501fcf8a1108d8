"""The clocks: simulated and real time, and the timeouts that follow from a clock."""
