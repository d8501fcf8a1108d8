"""Supplies the columns of csv files (blocks.py). healmpi.files.text_tables detects their dialect."""
