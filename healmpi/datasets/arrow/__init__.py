"""Splits each format of tables into a table of Apache Arrow (piece.py). tables/ does the rest."""
