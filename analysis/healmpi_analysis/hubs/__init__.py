"""Shows how runs heal: who was hub when, and what followed when hubs crashed.

timeline     reads who was a hub, crashed, restarted or was replaced
story        says it in plain sentences
figure       draws it above the score
animation    packs the overlay of each cycle for animation.js, which plays it
section      joins these in the first section of a report
summary      the function `healing`: sentences and picture of a few runs
"""
