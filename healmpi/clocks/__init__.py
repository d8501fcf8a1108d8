"""The three clocks: lockstep, simulated time and real time. choose.py compares them."""
