"""What all formats of tables share. reader.py converts a table to a data set."""
