"""Compare algorithms by the simulated seconds that they need to reach a target.

races      which runs compete with each other, and under which name
results    who is first, by what factor, and where the subject of the report stands
tables     the summary in a sentence, and the tables
grid       the place of a race on the map
figure     the map
profile    the performance profile of all races
"""
