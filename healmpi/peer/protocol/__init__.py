"""What the members of a team say to each other, and what they decide.

Nothing here starts a thread, reads a clock, opens a socket or imports torch. Time and randomness are
passed in, so the same code runs in a Peer and in the simulation. A *tick* is a microsecond.

membership/           who is in a team: a state machine, which also drives the averaging
averaging/            the rounds, and the choice of hubs
environment.py        what the protocol needs of the world
messages.py           a class for each message; serializer.py and wire_format.py make their bytes
snapshot.py           the state of a team
schema.py             the shapes and options that all members must share
description.py        those options as texts, the version of the protocol, and how two differ
layout.py             how the model's vector is cut into fragments
model_info.py         what the protocol may ask about the user's model
records.py            the format of state that cannot be averaged
training_history.py   which training a state belongs to; origin.py guesses whether a model is trained
"""
