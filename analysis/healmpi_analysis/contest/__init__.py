"""Compare algorithms by the simulated seconds that they need to reach a target.

races      which runs compete with each other, and under which name
results    who is first, by what factor, and whether that is clear
tables     the summary in a sentence, and the tables
figure     the picture of all races
"""
