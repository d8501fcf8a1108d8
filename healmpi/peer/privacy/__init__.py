"""Differential privacy for the user's training loop (docs/privacy.md).

guard.py             lets only values with noise leave the loop; with the unit "node", it adds it
change_detector.py   notices when the model changes without noise
budget.py            the privacy accountant, and the file that keeps its count over restarts
dp_sgd/              with the unit "sample": the optimizer and the loader of DP-SGD
"""
