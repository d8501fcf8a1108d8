"""Codecs: how models are packed while they travel between nodes (`rule.codec`)."""
