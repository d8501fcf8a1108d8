"""Supplies the columns of csv files (blocks.py). healmpi.text_tables detects their dialect."""
