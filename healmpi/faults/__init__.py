"""The fault plan (plan.py), the kinds of faults (kinds.py), and the boundary that applies them."""
