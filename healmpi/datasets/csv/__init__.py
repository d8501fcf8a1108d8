"""Reads data sets from csv files. file.py is the data set."""
