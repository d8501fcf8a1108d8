"""Samples that are texts of any length, such as reviews: their tokens, or their words."""
