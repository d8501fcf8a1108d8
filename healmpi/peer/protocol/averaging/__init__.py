"""The rounds in which a team averages its models."""
