"""Which algorithm ends best: differences of final scores between runs with the same seed.

differences.py   pairs the runs, and gives each difference an interval and a verdict
texts.py         the tables
figure.py        the picture
"""
