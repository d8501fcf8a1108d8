"""The rule `butterfly`: an all-reduce whose slices are messages, which wait in queues and are lost.

It follows hivemind (Diskin et al. 2021, arXiv 2106.10207): members average slices that fit their
links, and the death of a member costs its model and its slice, but not the round.

rule        when a node trains and reports
coordinator who is in a group, and who has died
plan        who averages which slice
reduction   the slices of one member
reference   with 4 or 2 bits, the model from which slices are differences
"""
