"""Differential privacy (docs/privacy.md).

Only a training reads a node's samples, so noise is added there, and whatever rules do with its
result keeps the guarantee.
"""
